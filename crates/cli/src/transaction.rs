//! `rivven-node transaction`: shows and aborts transactions over the Kafka protocol (KIP-664).

mod abort;
mod coordinator;
mod delete;
mod describe;
mod leaders;
mod list;

use super::console::Console;
use super::failure::Failure;

/// List, describe and abort transactions, and delete their ids
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node transaction list --older-than 1m
  rivven-node transaction describe billing-1
  rivven-node transaction describe --topic orders
  rivven-node transaction abort billing-1
  rivven-node transaction delete --prefix old-sink-")]
pub(super) struct TransactionArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    Describe(describe::DescribeArgs),
    Abort(abort::AbortArgs),
    #[command(visible_alias = "rm")]
    Delete(delete::DeleteArgs),
}

pub(super) fn run(args: TransactionArgs, console: Console) -> Result<(), Failure> {
    match args.action {
        Action::List(args) => list::run(&args, console),
        Action::Describe(args) => describe::run(&args, console),
        Action::Abort(args) => abort::run(&args, console),
        Action::Delete(args) => delete::run(&args, console),
    }
}
