//! `rivven-node group ...`: shows and changes consumer groups through the Kafka port of any node.

use std::path::PathBuf;

use rivven_cluster::types::Address;

use crate::connection::{Port, Target};
use crate::failure::Failure;
pub use crate::group::{Action, HELP, Outcome, ResetTo, TopicChoice, Who};
use crate::group::{GroupArgs, perform};

/// The Kafka ports to connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
#[deprecated(since = "0.1.1", note = "use `cli::main`")]
pub enum Endpoint {
    /// These addresses, tried in turn.
    Bootstrap(Vec<Address>),
    /// The client address in this configuration file.
    Config(PathBuf),
}

/// A parsed `group` command.
#[derive(Debug, Clone, PartialEq, Eq)]
#[deprecated(since = "0.1.1", note = "use `cli::main`")]
pub struct GroupCommand {
    /// The Kafka ports to connect to.
    pub endpoint: Endpoint,
    /// The operation to perform.
    pub action: Action,
    /// Whether to print JSON.
    pub json: bool,
}

/// Runs a command. TLS and the login come from the environment, as for the command line.
#[deprecated(since = "0.1.1", note = "use `cli::main`")]
pub fn run(command: &GroupCommand) -> Result<Outcome, String> {
    let target = match &command.endpoint {
        Endpoint::Bootstrap(addresses) => Target::new(Port::Kafka, addresses, None),
        Endpoint::Config(path) => Target::new(Port::Kafka, &[], Some(path)),
    };
    perform(target, &command.action, command.json).map_err(Failure::into_message)
}

pub(super) fn command(args: GroupArgs, json: bool) -> Result<GroupCommand, Failure> {
    let args = match args {
        GroupArgs::Action(args) => args,
        GroupArgs::Config(_) => return Err(super::beyond_request("group config")),
        GroupArgs::Redrive(_) => return Err(super::beyond_request("group redrive")),
    };
    if args.wants_share_group() {
        return Err(super::beyond_request("--share"));
    }
    if args.prefix().is_some() {
        return Err(super::beyond_request("--prefix"));
    }
    let (action, kafka) = args.into_parts()?;
    super::refuse_security_flags(kafka.target())?;
    let endpoint = match kafka.target().node_file {
        Some(path) => Endpoint::Config(path.to_owned()),
        None => Endpoint::Bootstrap(kafka.target().addresses_only()?),
    };
    Ok(GroupCommand {
        endpoint,
        action,
        json,
    })
}
