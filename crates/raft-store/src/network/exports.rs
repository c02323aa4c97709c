//! Fetches a copy of another member's state, for a repair or a backup. Any member serves one, because it holds only
//! committed entries.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    Lane, NodeName, PeerRpc, RaftNodeId, RpcError, RpcKind, RpcRequest, RpcResponse,
};
use serde::{Deserialize, Serialize};

use super::messages::{decode_reply, encode_reply, encode_request};
use super::states::{StateMessage, StateRequest};
use crate::error::RaftStoreError;
use crate::runtime::timeout;
use crate::runtime::worker::Worker;
use crate::storage::snapshot::SnapshotDir;
use crate::storage::state_machine::Machine;

const CHUNK_BYTES: u64 = 1024 * 1024;
/// How long a request waits for the export to be written.
const HOLD: Duration = Duration::from_secs(2);
/// The deadline of a request. The export is kept for as long after each.
const DEADLINE: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ExportRequest {
    /// The state must include this entry.
    index: Option<u64>,
    offset: u64,
}

/// Identifies an export. The response has none while that is being written, and otherwise a chunk in its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Export {
    index: Option<u64>,
    bytes: u64,
}

pub(super) async fn respond(
    machine: &Machine,
    request: ExportRequest,
) -> Result<RpcResponse, RpcError> {
    let Ok(exported) = timeout(HOLD, machine.export(request.index, DEADLINE)).await else {
        return encode_reply(&None::<Export>);
    };
    let exported = exported.map_err(RpcError::Refused)?;
    let file = exported.snapshot;
    let export = Export {
        index: exported.meta.last_log_id.map(|id| id.index),
        bytes: file.bytes,
    };
    let dir = machine.dir().clone();
    let read = machine.files().run(move |()| {
        let length = file.bytes.saturating_sub(request.offset).min(CHUNK_BYTES);
        let source = dir.open_file(&file.path).map_err(RaftStoreError::into_io)?;
        source.read_to_vec_at(usize::try_from(length).unwrap_or(0), request.offset)
    });
    let body = read
        .await
        .flatten()
        .map_err(|error| RpcError::Refused(error.to_string()))?;
    Ok(RpcResponse {
        body: body.into(),
        ..encode_reply(&Some(export))?
    })
}

/// A download from one member.
pub(crate) struct Fetch<'a> {
    pub(crate) rpc: &'a dyn PeerRpc,
    pub(crate) files: &'a Worker<()>,
    pub(crate) dir: &'a SnapshotDir,
    pub(crate) from: &'a NodeName,
    pub(crate) raft_id: RaftNodeId,
    /// The state must include this entry.
    pub(crate) index: Option<u64>,
}

impl Fetch<'_> {
    /// Writes the export durably to `path`. The caller verifies it, and removes it after an error.
    pub(crate) async fn to(&self, path: &Path) -> Result<(), RaftStoreError> {
        let dir = self.dir.clone();
        let created = path.to_owned();
        let running = Arc::new(());
        let caller = Arc::downgrade(&running);
        let create = move |(): &()| {
            let file = dir.create(&created);
            // A cancelled caller may have tried to remove the file before it existed.
            if caller.strong_count() == 0 {
                dir.remove(&created).unwrap_or_default();
            }
            file
        };
        let file = self
            .files
            .run(create)
            .await
            .map_err(RaftStoreError::io("create", path))??;
        let mut current = None;
        let mut offset = 0;
        loop {
            let asked = self.ask(offset).await;
            let (export, chunk) = asked.map_err(|error| {
                RaftStoreError::Unavailable(format!(
                    "{} gives no copy of its state: {error}",
                    self.from
                ))
            })?;
            let Some(export) = export else {
                continue;
            };
            if current.replace(export) != Some(export) && offset > 0 {
                // Somebody else has needed a newer one.
                offset = 0;
                continue;
            }
            let end = offset + chunk.len() as u64;
            let file = Arc::clone(&file);
            let written = self.files.run(move |()| {
                file.write_all_at(&chunk, offset)?;
                file.set_len(end)?;
                file.sync_data()
            });
            written
                .await
                .flatten()
                .map_err(RaftStoreError::io("write", path))?;
            if end >= export.bytes {
                return Ok(());
            }
            offset = end;
        }
    }

    async fn ask(&self, offset: u64) -> Result<(Option<Export>, Bytes), RpcError> {
        // The caller need not be a member, and no member has the Raft id 0.
        let message = StateMessage {
            target: self.raft_id.get(),
            from: 0,
            request: StateRequest::Export(ExportRequest {
                index: self.index,
                offset,
            }),
        };
        let request = RpcRequest {
            kind: RpcKind::RAFT_STATE,
            lane: Lane::Bulk,
            meta: encode_request(self.dir.group(), &message)?,
            body: Bytes::new(),
            deadline: DEADLINE,
        };
        let response = self.rpc.call(self.from, request).await?;
        Ok((decode_reply(&response)?, response.body))
    }
}
