//! Decides when a member fetches and acknowledges. Each leader has at most one fetch and one
//! acknowledgement in flight.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use rivven_core_types::{BoxFuture, Gather as _, NodeName, PartitionId};
use rivven_share_groups::{Assignment, ShareError};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep_until};

use super::inbox::{Exit, Inbox, Lease};
use super::leaders::{self, Catch};
use super::member::Member;
use super::messages::{Fetch, Item, MAX_RECORDS, Verdict};
use super::record::{Caller, Settlement};
use crate::client::ClientError;
use crate::client::fetch::MIN_EMPTY_FETCH_INTERVAL;
use crate::client::messages::millis;
use crate::client::routing::NO_LEADER;

/// How long a leader holds a fetch that finds no records.
const LONG_POLL: Duration = Duration::from_millis(500);
/// How often a waiting call looks again at partitions that are not being fetched.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Deliveries {
    member: Arc<Member>,
    inbox: Arc<Inbox>,
    links: BTreeMap<NodeName, Link>,
    /// The number of the fetch that last delivered each unacknowledged record. An acknowledgement
    /// of an earlier delivery must not end the lock of a later one.
    held: BTreeMap<(PartitionId, i64), u64>,
    failing_since: BTreeMap<PartitionId, Instant>,
    /// The leaders whose records were given back unused. They are asked first next time. Otherwise
    /// only the fastest leader's records would be processed.
    passed_over: VecDeque<NodeName>,
    last_fetch: u64,
    recheck_at: Option<Instant>,
    fetches: FuturesUnordered<BoxFuture<'static, Finished>>,
    acknowledgements: FuturesUnordered<BoxFuture<'static, NodeName>>,
}

/// The member's session at one leader.
#[derive(Default)]
struct Link {
    /// All partitions that were fetched from it.
    partitions: BTreeSet<PartitionId>,
    /// The last fetch whose answer has arrived.
    received: u64,
    unsent: VecDeque<(Item, Option<Caller>)>,
    is_fetching: bool,
    is_acknowledging: bool,
}

/// A fetch with its outcome.
struct Finished {
    leader: NodeName,
    number: u64,
    partitions: Vec<PartitionId>,
    catch: Catch,
}

impl Deliveries {
    pub(super) fn new(member: Arc<Member>, inbox: Arc<Inbox>) -> Self {
        Self {
            member,
            inbox,
            links: BTreeMap::new(),
            held: BTreeMap::new(),
            failing_since: BTreeMap::new(),
            passed_over: VecDeque::new(),
            last_fetch: 0,
            recheck_at: None,
            fetches: FuturesUnordered::new(),
            acknowledgements: FuturesUnordered::new(),
        }
    }

    /// Runs until no further settlement can come and all are sent. Then it closes the sessions.
    pub(super) async fn run(mut self, mut settlements: UnboundedReceiver<Settlement>) {
        let (mut batch, mut is_open) = (Vec::new(), true);
        loop {
            if self.inbox.exit() == Some(Exit::Closed) {
                settlements.close();
            }
            let wake_at = self.advance();
            if !is_open && self.acknowledgements.is_empty() {
                break;
            }
            tokio::select! {
                biased;
                Some(leader) = self.acknowledgements.next() => {
                    self.link(&leader).is_acknowledging = false;
                }
                Some(finished) = self.fetches.next() => self.receive(finished),
                count = settlements.recv_many(&mut batch, MAX_RECORDS as usize), if is_open => {
                    is_open = count > 0;
                    for Settlement { lease, verdict, caller } in batch.drain(..) {
                        self.settle(&lease, verdict, Some(caller));
                    }
                }
                () = self.inbox.changed() => {}
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
            }
        }
        self.fetches.clear();
        let closes = self.links.iter().map(|(leader, link)| {
            let partitions = link.partitions.iter().copied().collect();
            leaders::close(&self.member, leader, partitions, link.received)
        });
        join_all(closes).await;
    }

    /// Starts all work that is due, and returns the time at which more will be due.
    fn advance(&mut self) -> Option<Instant> {
        let (overdue, next_overdue) = self.inbox.take_overdue();
        for lease in overdue {
            self.settle(&lease, Verdict::GiveBack, None);
            if !self.passed_over.contains(&lease.leader) {
                self.passed_over.push_back(lease.leader);
            }
        }
        self.start_acknowledgements();
        let now = Instant::now();
        if self.recheck_at.take_if(|at| *at <= now).is_some() {
            self.inbox.wake();
        }
        if let Some((records, assignment)) = self.inbox.take_demand() {
            self.start_fetches(records, assignment);
            self.recheck_at = Some(now + RECHECK_INTERVAL);
        }
        next_overdue.into_iter().chain(self.recheck_at).min()
    }

    fn link(&mut self, leader: &NodeName) -> &mut Link {
        self.links.entry(leader.clone()).or_default()
    }

    fn settle(&mut self, lease: &Lease, verdict: Verdict, caller: Option<Caller>) {
        let (partition, offset) = (lease.partition, lease.offset);
        if self.held.get(&(partition, offset)) != Some(&lease.fetch) {
            let refusal = ClientError::Share(ShareError::NotAcquired(offset));
            drop(caller.map(|caller| caller.send(Err(refusal))));
            return;
        }
        if verdict != Verdict::Renew {
            self.held.remove(&(partition, offset));
        }
        let item = Item {
            partition,
            offsets: offset..offset + 1,
            verdict,
        };
        self.link(&lease.leader).unsent.push_back((item, caller));
    }

    fn start_acknowledgements(&mut self) {
        for (leader, link) in &mut self.links {
            if link.is_acknowledging || link.unsent.is_empty() {
                continue;
            }
            link.is_acknowledging = true;
            let count = link.unsent.len().min(MAX_RECORDS as usize);
            let pending = link.unsent.drain(..count).collect();
            let (member, leader) = (Arc::clone(&self.member), leader.clone());
            self.acknowledgements.push(Box::pin(async move {
                leaders::acknowledge(&member, &leader, pending).await;
                leader
            }));
        }
    }

    fn start_fetches(&mut self, records: u32, assignment: Assignment) {
        let assigned = assignment.into_iter();
        let assigned = assigned.flat_map(|(t, all)| all.map(move |i| PartitionId::new(t, i)));
        let assigned: BTreeSet<_> = assigned.gather();
        self.failing_since.retain(|p, _| assigned.contains(p));
        let state = self.member.client.node.cluster_state();
        let (mut led, leaderless) = leaders::by_leader(&state, assigned);
        for partition in leaderless {
            self.fail(partition, NO_LEADER.to_owned());
        }
        led.retain(|leader, _| self.links.get(leader).is_none_or(|l| !l.is_fetching));
        while let Some(leader) = self.passed_over.pop_front() {
            if let Some(partitions) = led.remove(&leader) {
                return self.start_fetch(leader, partitions, records, Duration::ZERO);
            }
        }
        for (leader, partitions) in led {
            self.start_fetch(leader, partitions, records, LONG_POLL);
        }
    }

    fn start_fetch(
        &mut self,
        leader: NodeName,
        partitions: Vec<PartitionId>,
        max_records: u32,
        max_wait: Duration,
    ) {
        self.last_fetch += 1;
        let (member, number) = (Arc::clone(&self.member), self.last_fetch);
        let link = self.link(&leader);
        link.is_fetching = true;
        link.partitions.extend(&partitions);
        let fetch = Fetch {
            number,
            received: link.received,
            partitions: partitions.clone(),
            max_records,
            max_wait_ms: millis(max_wait),
        };
        self.fetches.push(Box::pin(async move {
            let earliest_end = Instant::now() + MIN_EMPTY_FETCH_INTERVAL.min(max_wait);
            let catch = leaders::fetch(&member, &leader, fetch).await;
            if catch.offers.is_empty() {
                sleep_until(earliest_end).await;
            }
            Finished {
                leader,
                number,
                partitions,
                catch,
            }
        }));
    }

    fn receive(&mut self, finished: Finished) {
        let (mut catch, link) = (finished.catch, self.link(&finished.leader));
        link.is_fetching = false;
        if catch.is_received {
            link.received = finished.number;
        }
        (link.unsent).extend(catch.rest.into_iter().map(|item| (item, None)));
        for partition in finished.partitions {
            match catch.failed.remove(&partition) {
                Some(cause) => self.fail(partition, cause),
                None => drop(self.failing_since.remove(&partition)),
            }
        }
        let leases = catch.offers.iter().map(|offer| &offer.lease);
        (self.held).extend(leases.map(|lease| ((lease.partition, lease.offset), lease.fetch)));
        self.inbox.offer(catch.offers);
        if let Some(error) = catch.error {
            self.inbox.report(error);
        }
    }

    /// Notes a failed fetch. Reports an error each time the failures have lasted for the timeout.
    fn fail(&mut self, partition: PartitionId, cause: String) {
        let timeout = self.member.client.timeout;
        let since = self.failing_since.entry(partition);
        if since.or_insert_with(Instant::now).elapsed() >= timeout {
            self.failing_since.remove(&partition);
            self.inbox.report(ClientError::Timeout {
                operation: format!("fetch from {}", leaders::label(&self.member, partition)),
                timeout,
                cause,
            });
        }
    }
}

impl Drop for Deliveries {
    fn drop(&mut self) {
        self.inbox.end();
    }
}
