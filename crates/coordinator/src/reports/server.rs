//! Responds to `NODE_REPORT`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use rivven_consumer_groups::GroupsState;
use rivven_core_types::{
    MonoTime, NodeName, PartitionId, Reply, RpcError, RpcRequest, RpcResponse,
};
use rivven_isr::{ReplicaRole, ReplicationManager};
use rivven_raft_store::RaftState;
use rivven_share_groups::ShareState;

use super::activity::Trails;
use super::led_logs::LedLogs;
use super::messages::{
    Changes, Cursor, MAX_GROUP_BYTES, MAX_LOCK_BYTES, MAX_LOGS, ReportReply, ReportRequest,
    wants_details, wants_transactions,
};
use super::{
    AccessReport, ClientPortReport, Evidence, GroupReport, GroupsReport, LogReport, NodeReport,
    TransactionsReport,
};
use crate::broker::storage_fault::StorageFault;
use crate::node::ClusterCoordinator;
use crate::peers;
use crate::sync::lock;

/// Requests within this time share one scan of the logs.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum length of a text in a report, in characters.
const MAX_TEXT_CHARS: usize = 500;
/// Maximum number of rejected peers in a report.
const MAX_REJECTED_PEERS: usize = 16;
/// Maximum number of open listeners in a report.
const MAX_OPEN_LISTENERS: usize = 16;
/// Upper bounds of the encoded sizes of a group without its id and offsets, and of one offset.
const GROUP_BYTES: usize = 160;
const OFFSET_BYTES: usize = 32;

/// What a node keeps between requests for its report.
#[derive(Debug, Default)]
pub(super) struct ReportServer {
    /// A random value for this process. The boot id is not enough, because a restored data
    /// directory repeats boot ids.
    salt: OnceLock<u64>,
    /// The led logs, and when they were last scanned.
    logs: Mutex<(LedLogs, Option<MonoTime>)>,
    disk: Arc<DiskSpace>,
    client_port: Mutex<ClientPortReport>,
    access: Mutex<Option<AccessReport>>,
    /// The program's evidence, with the hash of the settings in it.
    evidence: Mutex<Option<(Evidence, [u8; 8])>>,
    rejected_peers: Mutex<Vec<NodeName>>,
}

/// The free and total bytes of the disk. They are read in the background, because the disk may hang.
#[derive(Debug, Default)]
struct DiskSpace {
    latest: Mutex<Option<(u64, u64)>>,
    is_reading: AtomicBool,
}

impl ReportServer {
    pub(super) fn set_rejected_peers(&self, peers: impl Iterator<Item = NodeName>) {
        *lock(&self.rejected_peers) = peers.take(MAX_REJECTED_PEERS).collect();
    }

    pub(super) fn settings_hash(&self) -> [u8; 8] {
        lock(&self.evidence).as_ref().map_or([0; 8], |own| own.1)
    }
}

impl ClusterCoordinator {
    pub(super) fn report_server(&self) -> &ReportServer {
        self.inner.extensions.get()
    }

    /// Sets the part of this node's [`NodeReport`] that only the program knows.
    pub fn set_client_port_report(&self, mut report: ClientPortReport) {
        report.address_fault = report.address_fault.as_deref().map(shortened);
        *lock(&self.report_server().client_port) = report;
    }

    /// Sets what this node's [`NodeReport`] says about its listeners, its settings and its faults.
    pub fn set_evidence(&self, mut evidence: Evidence) {
        evidence.bound();
        let hash = evidence.settings_hash();
        *lock(&self.report_server().evidence) = Some((evidence, hash));
    }

    /// Sets what this node's [`NodeReport`] says about the protection of the program's ports.
    pub fn set_access_report(&self, mut report: AccessReport) {
        report.open_listeners.truncate(MAX_OPEN_LISTENERS);
        for text in report
            .open_listeners
            .iter_mut()
            .chain(&mut report.open_admin_port)
            .chain([&mut report.acls])
        {
            *text = shortened(text);
        }
        *lock(&self.report_server().access) = Some(report);
    }
}

/// Handles `NODE_REPORT`.
pub(crate) fn handle(node: ClusterCoordinator, request: &RpcRequest) -> Result<Reply, RpcError> {
    let wants = request.body.clone();
    let request = peers::decode(&request.meta)?;
    Ok(Reply::Later(Box::pin(respond(node, request, wants))))
}

/// Builds the response on a thread that may block, because it takes time in proportion to the
/// number of partitions.
pub(super) async fn respond(
    node: ClusterCoordinator,
    request: ReportRequest,
    wants: bytes::Bytes,
) -> Result<RpcResponse, RpcError> {
    let work = tokio::task::spawn_blocking(move || {
        let (logs, seen) = changed_logs(&node, request.seen);
        let state = node.groups().applied_state();
        let shares = node.share_groups().applied_state();
        let version = lock(node.trails()).version;
        let hash = (state.hash().wrapping_add(shares.hash())).wrapping_add(version);
        let is_wanted = request.groups_unless.is_some_and(|h| h != hash);
        let reply = ReportReply {
            node: node_report(&node),
            seen,
            has_more: logs.len() == MAX_LOGS,
        };
        let groups =
            is_wanted.then(|| (hash, groups_report(&state, &shares, &lock(node.trails()))));
        let transactions = match wants_transactions(&wants) {
            true => TransactionsReport::of(&node, request.groups_unless.is_some()),
            false => TransactionsReport::default(),
        };
        let locked = match wants_details(&wants) {
            true => locked_records(&node),
            false => Vec::new(),
        };
        let changes = Changes {
            logs,
            groups,
            locked,
        };
        Ok(RpcResponse {
            meta: reply.encode(&wants)?,
            body: match wants_details(&wants) {
                true => changes.encode_with_details(&transactions)?,
                false => changes.encode_with(&transactions)?,
            },
        })
    });
    work.await.unwrap_or(Err(RpcError::Shutdown))
}

/// Reads only the statuses that the shards have published, so it opens no log and wakes no
/// partition.
fn changed_logs(
    node: &ClusterCoordinator,
    seen: Cursor,
) -> (Vec<(PartitionId, LogReport)>, Cursor) {
    let server = node.report_server();
    let (logs, scanned) = &mut *lock(&server.logs);
    let now = node.now();
    if scanned.is_none_or(|at| now.since(at) >= SCAN_INTERVAL) {
        *scanned = Some(now);
        read_disk_space(node);
        if let Some(replication) = node.replication() {
            logs.scan(&replication.led_sizes(), |id| log_report(&replication, id));
        }
    }
    let salt = server.salt.get_or_init(|| node.ports().entropy.next_u64());
    let boot_id = node.inner.boot_id ^ salt;
    let is_same_process = seen.boot_id == boot_id;
    let (logs, change) = logs.since(if is_same_process { seen.change } else { 0 }, MAX_LOGS);
    (logs, Cursor { boot_id, change })
}

fn log_report(replication: &ReplicationManager, id: PartitionId) -> Option<LogReport> {
    let status = replication.status(id)?;
    // Use the markers only if they end at this status's log end. The log may have grown between the
    // two calls.
    let markers = replication.trailing_markers(id);
    let markers = markers.filter(|markers| markers.end == status.log_end);
    let markers = markers.map_or(0, |markers| markers.end.since(markers.start));
    (status.role == ReplicaRole::Leader).then_some(LogReport {
        leader_epoch: status.leader_epoch,
        log_start: replication.log_start_with_remote(id, status.log_start),
        high_watermark: status.high_watermark,
        log_end: status.log_end,
        size_bytes: status.size_bytes,
        trailing_markers: u8::try_from(markers).unwrap_or(u8::MAX),
    })
}

fn read_disk_space(node: &ClusterCoordinator) {
    let disk = Arc::clone(&node.report_server().disk);
    if disk.is_reading.swap(true, Ordering::AcqRel) {
        return;
    }
    let vfs = Arc::clone(&node.ports().vfs);
    let dir = node.config().data_dir.join("logs");
    drop(tokio::task::spawn_blocking(move || {
        let room = vfs.room(&dir).ok().flatten();
        *lock(&disk.latest) = room.map(|room| (room.free, room.total));
        disk.is_reading.store(false, Ordering::Release);
    }));
}

fn node_report(node: &ClusterCoordinator) -> NodeReport {
    let server = node.report_server();
    let expires = node.context().network.rpc.certificate_expiry();
    let expires = expires.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let mut logs = super::remarks::of(node);
    for text in logs.fields().into_iter().flatten() {
        *text = shortened(text);
    }
    NodeReport {
        logs,
        disk: *lock(&server.disk.latest),
        is_disk_low: node.replication().is_some_and(|r| !r.takes_records()),
        storage_fault: storage_fault(node).as_deref().map(shortened),
        inactive_reason: node.why_inactive().as_deref().map(shortened),
        certificate_expires: expires.map(|since| since.as_secs()),
        rejected_peers: lock(&server.rejected_peers).clone(),
        client_port: lock(&server.client_port).clone(),
        access: lock(&server.access).clone(),
        evidence: lock(&server.evidence).as_ref().map(|own| own.0.clone()),
        ..NodeReport::default()
    }
}

fn storage_fault(node: &ClusterCoordinator) -> Option<String> {
    let replication = node.replication()?;
    let failed = replication.failed_logs();
    let is_raft_failed = node.raft_status().state == RaftState::Failed;
    let id = match StorageFault::find(&failed, replication.is_disk_stalled(), is_raft_failed) {
        Some(StorageFault::LogFailed(id)) => id,
        Some(fault) => return Some(fault.to_string()),
        None => failed.first()?.0,
    };
    let state = node.cluster_state();
    let topic = state.topic_by_id(&id.topic)?;
    let reason = replication.status(id)?.offline_reason?;
    let others = match failed.len() {
        1 => String::new(),
        count => format!(" (one of {count})"),
    };
    let (topic, index) = (&topic.name, id.index);
    Some(format!(
        "the log of {topic}-{index}{others} has failed: {reason}"
    ))
}

fn groups_report(state: &GroupsState, shares: &ShareState, trails: &Trails) -> GroupsReport {
    let (mut room, mut groups) = (MAX_GROUP_BYTES, Vec::new());
    let mut fits = |id: &str, offsets: usize| {
        let left = room.checked_sub(GROUP_BYTES + id.len() + OFFSET_BYTES * offsets);
        room = left.unwrap_or(room);
        left.is_some()
    };
    for (id, group) in shares
        .groups()
        .filter(|(id, g)| fits(id, g.partitions().count()))
    {
        let offsets = group
            .partitions()
            .map(|(id, p)| (id, (p.start() + p.finished()).unsigned_abs()));
        groups.push(GroupReport {
            id: id.to_owned(),
            state: [super::SHARE_PREFIX, group.state_name()].concat(),
            members: group.members().len(),
            offsets: offsets.collect(),
            is_share_group: true,
            activity: Some(trails.of_share_group(id, group)),
        });
    }
    for group in state
        .groups()
        .filter(|g| fits(g.id().as_str(), g.offset_count()))
    {
        let id = group.id().as_str();
        let offsets = group.offsets();
        let offsets = offsets.filter_map(|(id, c)| Some((*id, u64::try_from(c.offset).ok()?)));
        groups.push(GroupReport {
            id: id.to_owned(),
            state: group.phase().name().to_owned(),
            members: group.member_count(),
            offsets: offsets.collect(),
            is_share_group: false,
            activity: Some(trails.of_group(group)),
        });
    }
    groups.sort_unstable_by(|a, b| a.id.cmp(&b.id));
    GroupsReport {
        groups,
        count: state.group_count() + shares.groups().len(),
    }
}

fn locked_records(node: &ClusterCoordinator) -> Vec<(String, u64)> {
    let fitting = (node.share_groups().locked_records()).scan(MAX_LOCK_BYTES, |room, locked| {
        *room = room.checked_sub(locked.0.len() + OFFSET_BYTES)?;
        Some(locked)
    });
    fitting.collect()
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}
