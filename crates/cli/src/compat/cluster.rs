//! `rivven-node cluster ...`: shows and changes a running cluster through the admin port of any node.

use std::path::PathBuf;

use rivven_cluster::types::Address;

use crate::admin_client::AdminClient;
pub use crate::cluster::{Action, HELP};
use crate::cluster::{ClusterArgs, perform};
use crate::connection::{Port, Target};
use crate::failure::Failure;

/// The admin port to connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
#[deprecated(since = "0.1.1", note = "use `cli::main`")]
pub enum Endpoint {
    /// This address.
    Address(Address),
    /// The `admin_addr` in this configuration file.
    Config(PathBuf),
}

/// A parsed `cluster` command.
#[derive(Debug, Clone, PartialEq, Eq)]
#[deprecated(since = "0.1.1", note = "use `cli::main`")]
pub struct ClusterCommand {
    /// The admin port to connect to.
    pub endpoint: Endpoint,
    /// The operation to perform.
    pub action: Action,
}

/// Runs a command and returns the text for standard output. The status of a node without a quorum
/// is an error. TLS and the login come from the environment, as for the command line.
#[deprecated(since = "0.1.1", note = "use `cli::main`")]
pub fn run(command: &ClusterCommand) -> Result<String, String> {
    let target = match &command.endpoint {
        Endpoint::Address(address) => Target::new(Port::Admin, std::slice::from_ref(address), None),
        Endpoint::Config(path) => Target::new(Port::Admin, &[], Some(path)),
    };
    let client = AdminClient::of(target).map_err(Failure::into_message)?;
    let json = command.action == Action::Status { json: true };
    let mut output = String::new();
    let done = perform(&client, &command.action, json, |text| output.push_str(text));
    done.map(|()| output).map_err(Failure::into_message)
}

pub(super) fn command(args: &ClusterArgs, json: bool) -> Result<ClusterCommand, Failure> {
    let (action, admin) = args.parts(json);
    super::refuse_security_flags(admin.target())?;
    let endpoint = match admin.target().node_file {
        Some(path) => Endpoint::Config(path.to_owned()),
        None => Endpoint::Address(super::only_address(admin)?),
    };
    Ok(ClusterCommand { endpoint, action })
}
