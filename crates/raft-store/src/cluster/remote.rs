//! Clients outside a group: how they find its leader and repeat their requests, and how a member
//! serves them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rivven_core_types::{
    Address, ClusterId, Endpoint, Gather as _, Incarnation, NodeName, OsEntropy, ProposeError,
    Proposed, RaftGroupId, RpcError,
};
use serde::{Deserialize, Serialize};

use super::bootstrap;
use super::client::{Outcomes, RaftClient, is_retriable, reason_of};
use super::forward::{Leader, Request};
use super::upgrade::commands::{self, Restate};
use crate::config::InitialMember;
use crate::network::messages::decode_reply;
use crate::runtime::{RaftInstant, guard, sleep, timeout_at};
use crate::schema::record;
use crate::storage::sessions::{ClientId, CommandId, EXPIRED};

/// Deadline of a request's first attempt. It doubles with each further one, so that a silent leader
/// is left soon and a slow one still gets its time.
const FIRST_ATTEMPT: Duration = Duration::from_secs(2);
/// Pause before another attempt or another search for the leader.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The response to [`bootstrap::Request::Locate`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(super) cluster: Option<ClusterId>,
    /// Whether the responder leads and has recently heard from a quorum.
    leads: bool,
    committed: u64,
    pub(super) voters: BTreeMap<NodeName, Address>,
}

pub(super) fn location(client: &RaftClient) -> Location {
    let status = client.handle.status();
    let lease = Duration::from_millis(client.handle.context().config.election_timeout_max_ms);
    Location {
        cluster: client.link.cluster(),
        leads: client.handle.is_followed(lease),
        committed: status.committed.map_or(0, |index| index.get()),
        voters: (status.voters.into_iter().map(|v| (v.name, v.address))).gather(),
    }
}

/// Answers queries linearizably.
pub(super) async fn read(
    client: &RaftClient,
    queries: &[Bytes],
    deadline: Duration,
) -> Result<Outcomes, ProposeError> {
    let generation = client.handle.core_generation();
    let index = client.handle.read_barrier(deadline).await?;
    if let Some(upgrade) = &client.link.upgrade {
        upgrade.check_final()?;
    }
    let mut answers = Vec::new();
    for query in queries {
        let answer = match &client.link.application {
            Some(application) => (application.reader)(query.clone()).await,
            None => Ok(Bytes::new()),
        };

        answers.push(answer.map(|result| Proposed { index, result }));
    }
    if client.handle.core_generation() != generation {
        let reason = "the Raft core has restarted".to_owned();
        return Err(ProposeError::Unavailable { reason });
    }
    Ok(answers)
}

/// Whether a client has its index from a deleted group of this id, or from before a recovery. With that index, the
/// sessions could not tell that they have forgotten the command.
pub(super) fn is_from_longer_log(client: &RaftClient, commands: &[Bytes]) -> bool {
    let since = |command: &Bytes| {
        Some(
            CommandId::decode(record::Record::parse(command).ok()?.header)
                .ok()??
                .since,
        )
    };
    let since = commands.iter().filter_map(since).max();
    client
        .handle
        .last_log_id()
        .is_some_and(|(_, last)| Some(last.get()) < since)
        && client.handle.is_leader()
}

/// Refuses commands as if their session had ended. The client begins again from the index in the answer.
pub(super) fn expire(client: &RaftClient, commands: &[Bytes]) -> Outcomes {
    let index = client.handle.status().committed.unwrap_or_default();
    commands
        .iter()
        .map(|_| {
            Ok(Proposed {
                index,
                result: EXPIRED,
            })
        })
        .collect()
}

/// A client's endpoint, which serves all groups of one cluster.
pub(crate) struct Connection {
    pub(crate) endpoint: Arc<dyn Endpoint>,
    seeds: Vec<InitialMember>,
    cluster: OnceLock<ClusterId>,
    /// The voters that any group has had. They may know where a group has gone.
    known: Mutex<BTreeMap<NodeName, Address>>,
}

impl Connection {
    pub(crate) fn new(endpoint: Arc<dyn Endpoint>, seeds: Vec<InitialMember>) -> Self {
        Self {
            endpoint,
            seeds,
            cluster: OnceLock::new(),
            known: Mutex::default(),
        }
    }
}

/// What a client knows of one group, and its session there.
pub(crate) struct Remote {
    pub(crate) connection: Arc<Connection>,
    pub(crate) group: RaftGroupId,
    id: ClientId,
    state: Mutex<ClientState>,
    /// Held during a search for the leader, with the number of searches so far.
    searches: tokio::sync::Mutex<usize>,
    /// A recent log index that is committed. It falls if the group is deleted and created again.
    committed: AtomicU64,
}

#[derive(Default)]
struct ClientState {
    leader: Option<NodeName>,
    /// The voters as the most advanced member has reported them.
    voters: BTreeMap<NodeName, Address>,
    voters_at: u64,
    next_sequence: u64,
    awaited: BTreeSet<u64>,
}

/// The id of a command whose caller still waits.
struct Awaited<'a>(&'a Remote, CommandId);

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        guard(&self.0.state).awaited.remove(&self.1.sequence);
    }
}

impl Remote {
    pub(crate) fn new(connection: Arc<Connection>, group: RaftGroupId) -> Self {
        Self {
            connection,
            group,
            id: *Incarnation::random(&OsEntropy).as_bytes(),
            state: Mutex::default(),
            searches: tokio::sync::Mutex::default(),
            committed: AtomicU64::new(0),
        }
    }

    /// Returns the known leader, or searches until one is found. The error says what each member
    /// responded.
    pub(crate) async fn leader(&self, until: RaftInstant) -> Result<NodeName, String> {
        let mut obstacles = BTreeMap::new();
        let search = async {
            let mut searches = self.searches.lock().await;
            loop {
                if let Some(leader) = guard(&self.state).leader.clone() {
                    return Ok(leader);
                }
                *searches += 1;
                if !self.search(*searches % 2 == 1, &mut obstacles).await? {
                    sleep(RETRY_PAUSE).await;
                }
            }
        };
        timeout_at(until, search).await.unwrap_or_else(|_| {
            let obstacles = obstacles
                .iter()
                .map(|(name, why)| format!("; {name} {why}"));
            Err(format!(
                "no leader was found{}",
                obstacles.collect::<String>()
            ))
        })
    }

    /// Asks the seeds and the known voters once, and returns whether one leads. Either of a member's
    /// two addresses may be stale or unreachable from here, so searches prefer them in turn.
    async fn search(
        &self,
        prefers_seeds: bool,
        obstacles: &mut BTreeMap<NodeName, String>,
    ) -> Result<bool, String> {
        let endpoint = &self.connection.endpoint;
        let mut targets = BTreeMap::new();
        if !obstacles.is_empty() {
            targets.clone_from(&guard(&self.connection.known));
        }
        targets.extend(guard(&self.state).voters.clone());
        for InitialMember { name, address } in &self.connection.seeds {
            if prefers_seeds || !targets.contains_key(name) {
                targets.insert(name.clone(), address.clone());
            }
        }
        let locate = |name: NodeName, address: Address| async move {
            endpoint.add_peer(name.clone(), address);
            let ask = async {
                let request = bootstrap::Request::Locate.to_rpc(self.group)?;
                decode_reply::<Location>(&endpoint.call(&name, request).await?)
            };
            let location = ask.await;
            (name, location)
        };
        let mut asked = FuturesUnordered::new();
        for (name, address) in &targets {
            obstacles
                .entry(name.clone())
                .or_insert_with(|| "has not responded".to_owned());
            asked.push(locate(name.clone(), address.clone()));
        }
        // The search has a deadline, because a silent member must not delay the next search, which
        // may find a newly elected leader.
        let mut until = RaftInstant::after(2 * bootstrap::PROBE_DEADLINE);
        let started = RaftInstant::after(Duration::ZERO);
        while let Ok(Some((name, location))) = timeout_at(until, asked.next()).await {
            let obstacle = match location {
                Err(RpcError::Shutdown) => return Err("the client was shut down".to_owned()),
                Err(error) => format!("failed: {error}"),
                Ok(location) if !self.accept(&location) => "is not in the group".to_owned(),
                Ok(location) if location.leads => {
                    guard(&self.state).leader = Some(name);
                    return Ok(true);
                }
                Ok(location) => {
                    let took = RaftInstant::after(Duration::ZERO) - started;
                    until = until.min(RaftInstant::after(FIRST_ATTEMPT / 2 + 2 * took));
                    for (voter, address) in location.voters {
                        if !targets.contains_key(&voter) {
                            targets.insert(voter.clone(), address.clone());
                            asked.push(locate(voter, address));
                        }
                    }
                    "is not a leader with a quorum".to_owned()
                }
            };
            obstacles.insert(name, obstacle);
        }
        Ok(false)
    }

    /// Records what a member of the group has reported. The first such report fixes the cluster id,
    /// and reports from another cluster are rejected.
    fn accept(&self, location: &Location) -> bool {
        let Some(cluster) = location.cluster.filter(|_| !location.voters.is_empty()) else {
            return false;
        };
        let join = || {
            self.connection.endpoint.set_cluster_id(cluster);
            cluster
        };
        if *self.connection.cluster.get_or_init(join) != cluster {
            return false;
        }
        if location.leads {
            self.committed.store(location.committed, Ordering::Relaxed);
        }
        guard(&self.connection.known).extend(location.voters.clone());
        let mut state = guard(&self.state);
        if location.leads || location.committed >= state.voters_at {
            (state.voters, state.voters_at) = (location.voters.clone(), location.committed);
        }
        true
    }

    fn begin(&self) -> Awaited<'_> {
        let mut state = guard(&self.state);
        let sequence = state.next_sequence;
        state.next_sequence += 1;
        state.awaited.insert(sequence);
        let id = CommandId {
            client: self.id,
            sequence,
            oldest: state.awaited.first().copied().unwrap_or(sequence),
            since: self.committed.load(Ordering::Relaxed),
        };
        Awaited(self, id)
    }

    /// Proposes a plain record of a command, and applies it at most once however often it is sent.
    pub(crate) async fn propose(
        &self,
        (version, plain): (u32, Bytes),
        restate: Option<Restate>,
        deadline: Duration,
    ) -> Result<Proposed, ProposeError> {
        let until = RaftInstant::after(deadline);
        // The search also learns a recent commit index.
        let found = self.leader(until).await;
        found.map_err(|reason| ProposeError::Unavailable { reason })?;
        loop {
            let awaited = self.begin();
            let command = record::join(version, &awaited.1.encode(), plain.clone());
            let mut is_in_doubt = false;
            let sent = self.repeat(
                || Request::ClientCommands,
                (command, restate),
                until,
                &mut is_in_doubt,
            );
            let reason = match sent.await {
                Ok(proposed) if proposed.result != EXPIRED => return Ok(proposed),
                Ok(_) if is_in_doubt => "the group has forgotten this client's session".to_owned(),
                // The session had expired while the client was idle, and nothing was applied.
                Ok(_) => continue,
                Err(error) if is_in_doubt => reason_of(error),
                Err(error) => return Err(error),
            };
            return Err(ProposeError::Unknown { reason });
        }
    }

    pub(crate) async fn read(
        &self,
        query: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, ProposeError> {
        let until = RaftInstant::after(deadline);
        let read = self
            .repeat(|| Request::ClientRead, (query, None), until, &mut false)
            .await;
        Ok(read?.result)
    }

    /// Sends a request to the leader until it has a result or a permanent error, or until `until`.
    /// Sets `is_in_doubt` after an attempt with an unknown outcome.
    async fn repeat(
        &self,
        request: fn() -> Request,
        (body, restate): (Bytes, Option<Restate>),
        until: RaftInstant,
        is_in_doubt: &mut bool,
    ) -> Result<Proposed, ProposeError> {
        let unavailable = |reason| ProposeError::Unavailable { reason };
        let (rpc, group, body) = (&*self.connection.endpoint, self.group, [body]);
        let mut patience = FIRST_ATTEMPT;
        loop {
            let name = &self.leader(until).await.map_err(unavailable)?;
            let leader = Leader { rpc, group, name };
            let deadline = patience.min(until.left());
            let sent = commands::send(leader, request, (&body, restate), deadline).await;
            let missing = || Err(unavailable(format!("{name} sent no result")));
            let reason = match sent.and_then(|mut all| all.pop().unwrap_or_else(missing)) {
                Ok(proposed) => {
                    self.committed
                        .store(proposed.index.get(), Ordering::Relaxed);
                    return Ok(proposed);
                }
                Err(ProposeError::Unknown { reason }) => {
                    (*is_in_doubt, patience) = (true, patience.saturating_mul(2));
                    reason
                }
                Err(error) if is_retriable(&error) || error == ProposeError::Overloaded => {
                    reason_of(error)
                }
                Err(error) => return Err(error),
            };
            guard(&self.state).leader.take_if(|known| known == name);
            if until.left() < 2 * RETRY_PAUSE {
                return Err(unavailable(reason));
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
