//! `rivven-node transaction`: shows and aborts transactions over the Kafka protocol (KIP-664).

mod abort;
mod coordinator;
mod describe;
mod leaders;
mod list;

use super::console::Console;
use super::failure::Failure;

/// List, describe and abort transactions
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node transaction list --older-than 1m
  rivven-node transaction describe billing-1
  rivven-node transaction describe --topic orders
  rivven-node transaction abort billing-1")]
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
}

pub(super) fn run(args: TransactionArgs, console: Console) -> Result<(), Failure> {
    match args.action {
        Action::List(args) => list::run(&args, console),
        Action::Describe(args) => describe::run(&args, console),
        Action::Abort(args) => abort::run(&args, console),
    }
}
