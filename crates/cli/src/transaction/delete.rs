//! `transaction delete`: removes transactional ids that have no transaction in progress.

use std::sync::atomic::{AtomicBool, Ordering};

use clap::builder::NonEmptyStringValueParser;
use serde_json::json;

use super::coordinator::{self, Deletion, ONGOING};
use crate::confirm::Confirm;
use crate::console::{Console, counted, some_of};
use crate::failure::Failure;
use crate::kafka_client::{Client, KafkaArgs, Result, clients_of};

const EFFECT: &str = "fences a producer that still uses it";
/// The maximum number of connections that delete ids in parallel. Each deletion waits for a Raft
/// commit, so one connection would be slow.
const CONNECTIONS: usize = 16;
const MIN_IDS_PER_CONNECTION: usize = 50;

/// Delete transactional ids that have no transaction in progress, and fence their producers
///
/// The next producer with such an id starts anew. An application that repeats its last commit after a
/// restart, as Flink does, fails if that id is gone.
///
/// An id with a transaction in progress is kept, and the exit status is then 1.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node transaction delete billing-1 billing-2
  rivven-node transaction delete --prefix old-sink- --yes")]
pub(super) struct DeleteArgs {
    /// The transactional ids
    #[arg(value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    #[arg(required_unless_present = "prefix", conflicts_with = "prefix")]
    ids: Vec<String>,
    /// All ids that start with this text
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Only show the ids
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    kafka: KafkaArgs,
}

pub(super) fn run(args: &DeleteArgs, console: Console) -> Result<(), Failure> {
    let connect = clients_of(args.kafka.target())?;
    let mut ids = chosen(&mut connect(), args)?;
    let kept = if args.dry_run {
        let described = coordinator::describe_all(&mut connect(), &ids)?.into_iter();
        let busy = described.filter(|id| id.state == ONGOING || id.state.starts_with("Prepare"));
        busy.map(|id| id.transactional_id).collect()
    } else {
        let shown = format!(
            "{} ({})",
            counted(ids.len(), "transactional id"),
            some_of(&ids)
        );
        let question = format!("Delete {shown}? Deleting an id {EFFECT}.");
        let effect = format!("deleting a transactional id {EFFECT}");
        args.confirm.require(console, &question, &effect)?;
        delete_all(&connect, &ids)?
    };
    ids.retain(|id| kept.binary_search(id).is_err());
    let value = json!({"deleted": ids, "in_progress": kept, "dry_run": args.dry_run});
    let verb = if args.dry_run {
        "Would delete"
    } else {
        "Deleted"
    };
    if !ids.is_empty() {
        let count = counted(ids.len(), "transactional id");
        console.print(&value, || format!("{verb} {count}: {}", some_of(&ids)));
    }
    if kept.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "not deleted, because a transaction is in progress: {}; wait for its end, or use \
         `rivven-node transaction abort`",
        some_of(&kept)
    )))
}

/// The ids, sorted. Each of them exists.
fn chosen(client: &mut Client, args: &DeleteArgs) -> Result<Vec<String>, Failure> {
    let mut ids = args.ids.clone();
    for id in &ids {
        coordinator::describe(client, id)?;
    }
    if let Some(prefix) = &args.prefix {
        let all = coordinator::ids(client, &[], &[])?.into_values();
        ids.extend(all.filter(|id| id.starts_with(prefix)));
        if ids.is_empty() {
            let message = format!("no transactional id starts with {prefix:?}");
            return Err(Failure::BadInput(message));
        }
    }
    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

/// Returns those of `ids` that have a transaction in progress.
fn delete_all(
    connect: &(impl Fn() -> Client + Sync),
    ids: &[String],
) -> Result<Vec<String>, Failure> {
    let has_failed = AtomicBool::new(false);
    let delete = |ids: &[String]| -> Result<Vec<String>> {
        let (mut client, mut kept) = (connect(), Vec::new());
        for id in ids
            .iter()
            .take_while(|_| !has_failed.load(Ordering::Relaxed))
        {
            let deleted = coordinator::delete(&mut client, id);
            let deleted = deleted.inspect_err(|_| has_failed.store(true, Ordering::Relaxed))?;
            kept.extend((deleted == Deletion::InProgress).then(|| id.clone()));
        }
        Ok(kept)
    };
    let each = ids.len().div_ceil(CONNECTIONS).max(MIN_IDS_PER_CONNECTION);
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(ids.chunks(each).map(|some| scope.spawn(|| delete(some))));
        let mut kept = Vec::new();
        for thread in threads {
            let broke = |_| Failure::Failed("deleting the ids has failed".to_owned());
            kept.extend(thread.join().map_err(broke)??);
        }
        Ok(kept)
    })
}
