//! One host of a key-value store in 16 shards: `sharded_store NAME ADDRESS DIR a=ADDRESS,b=ADDRESS,c=ADDRESS`.
//! Further hosts take the same list. Clients use `RemoteClient::group` with `1 + hash(key) % 16`.
use std::time::{Duration, Instant};

use rivven_cluster::placement::balancer::{Shard, ShardBalancer};
use rivven_cluster::raft::{DiskState, DiskTable, RaftGroupId, RaftStoreError};
use rivven_cluster::{Bytes, InitialMember, Listener, Membership, RaftNode, RaftNodeConfig};

struct Store;

impl DiskState for Store {
    type Command = (Bytes, Bytes); // a key and its new value
    type Output = Option<Bytes>; // the old value

    fn apply(map: &mut DiskTable<'_>, put: Self::Command) -> Result<Self::Output, RaftStoreError> {
        map.insert(put.0, put.1)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arg = |n| std::env::args().nth(n).ok_or("NAME ADDRESS DIR FOUNDERS");
    let secret = std::env::var("STORE_SECRET").or(Err("set STORE_SECRET"))?;
    let founders = InitialMember::parse_list(&arg(4)?)?;
    let mut config = RaftNodeConfig::default().wan();
    config.node_id = arg(1)?;
    config.data_dir = arg(3)?.into();
    config.initial_members = founders.clone();
    let builder = RaftNode::builder(config).listen(Listener::with_secret(arg(2)?, &secret)?);
    let host = builder.start_host_on_disk::<Store>().await?;
    let agent = Membership::builder(arg(1)?, arg(2)?).secret(&secret);
    let seeds = founders.iter().map(|it| &it.address);
    let swim = agent.seeds(seeds).start().await?;

    let names = Vec::from_iter(founders.iter().take(3).map(|it| &it.name));
    let mut balancer = ShardBalancer::new(Duration::from_secs(10));
    let began = Instant::now();
    let mut manage = async || {
        let groups = host.groups().await?;
        let problems = Vec::from_iter(groups.iter().flat_map(|it| &it.problems));
        println!("{} shards, problems: {problems:?}", groups.len());
        for id in (1..=16).skip(groups.len()) {
            host.create(RaftGroupId::new(id), &names).await?;
        }
        let mut live = Vec::new();
        for member in swim.live_members() {
            let entry = format!("{}={}", member.name(), member.addr());
            live.extend(host.add_host(&entry).await.is_ok().then_some(member.info));
        }
        let groups = groups.into_iter();
        let shards = groups.map(|g| Shard::new(g.id.get(), g.hosts, g.voters, g.in_sync, g.bytes));
        for (id, hosts) in balancer.plan(began.elapsed(), live.iter().map(|it| &**it), shards) {
            host.start_move(RaftGroupId::new(id), &hosts).await?;
        }
        Ok::<_, RaftStoreError>(())
    };
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if host.is_leader() {
            manage().await.unwrap_or_else(|error| println!("{error}"));
        }
    }
}
