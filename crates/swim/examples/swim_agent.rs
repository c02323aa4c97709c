//! Two SWIM agents find each other on loopback, and one sees the other leave.
use rivven_swim::{MemberEvent, Membership};
use tokio::time::{Duration, timeout};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let secret = "at least 16 bytes, equal on all nodes";
    let agent = |name| Membership::builder(name, "127.0.0.1:0").secret(secret);
    let a = agent("node-1").start().await?;
    let b = agent("node-2").seeds([a.local_addr()]).start().await?;
    let mut events = a.member_events();

    let limit = Duration::from_secs(30);
    for member in a.wait_for_members(2, limit).await? {
        println!("{} at {} is {}", member.name(), member.addr(), member.state);
    }
    b.leave().await?;
    while let Some(event) = timeout(limit, events.next()).await? {
        println!("{event}");
        if let MemberEvent::Left(_) = event {
            break;
        }
    }
    Ok(a.leave().await?)
}
