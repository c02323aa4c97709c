//! `backup proceed`.

use std::path::Path;
use std::sync::Arc;

use rivven_cluster::coordinator::{CoordinatorError, restore};
use rivven_cluster::raft::{Identity, offline};
use rivven_cluster::types::{NodeName, OsVfs, RaftGroupId, Vfs};
use serde_json::json;

use super::create::lock_stores;
use super::files;
use crate::console::Console;
use crate::failure::Failure;

/// Lets the restore of the node in `data_dir` go on without the `missing` nodes. Unless some have
/// `joined_later`, a name that the backup lacks is taken for a mistake.
pub(super) fn run(
    data_dir: &Path,
    missing: &[NodeName],
    joined_later: bool,
    console: Console,
) -> Result<(), Failure> {
    let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
    let identity = Identity::read(&vfs, data_dir).map_err(|error| {
        let dir = data_dir.display();
        Failure::BadInput(format!("{dir} is not a node's data directory: {error}"))
    })?;
    // The inspection takes the same locks, with a less helpful error.
    drop(lock_stores(data_dir, &identity, "")?);
    let store = offline::inspect(&vfs, data_dir, RaftGroupId::METADATA);
    let store = store.map_err(|error| Failure::Failed(error.to_string()))?;
    let members = store.voters.iter().chain(&store.learners);
    let mut others: Vec<&str> = members.map(|member| member.name.as_str()).collect();
    others.retain(|name| *name != identity.node_name.as_str());
    others.sort_unstable();
    if let Some(unknown) = missing.iter().find(|n| !others.contains(&n.as_str()))
        && (!joined_later || *unknown == identity.node_name)
    {
        return Err(Failure::BadInput(format!(
            "{unknown} is none of the other nodes that the backup of {} knows: {}. If it has \
             joined since, add --joined-later",
            identity.node_name,
            others.join(", ")
        )));
    }
    let _locks = lock_stores(data_dir, &identity, "")?;
    restore::proceed_without(&*vfs, data_dir, missing).map_err(|error| match error {
        CoordinatorError::InvalidRequest(reason) => Failure::BadInput(reason),
        error => Failure::Failed(error.to_string()),
    })?;
    files::give_mark_to_owner(data_dir)?;
    let names: Vec<&str> = missing.iter().map(NodeName::as_str).collect();
    let node = identity.node_name.as_str();
    let mut later = names.clone();
    later.retain(|name| !others.contains(name));
    console.print(&json!({ "node_id": node, "without": names }), || {
        let without = format!("The restore will go on without {}", names.join(", "));
        let text = if later.is_empty() {
            format!("{without}, and exclude them permanently.")
        } else {
            format!(
                "{without}. It may be unable to exclude {}, which the backup does not know. Empty the \
                 data directory of such a node before it runs again, and remove it from the seeds.",
                later.join(", ")
            )
        };
        format!("{text} Start {node} and the remaining nodes.")
    });
    Ok(())
}
