//! The tree of commands, and the function that runs each.

use clap::{CommandFactory as _, Parser, Subcommand};
use clap_complete::Shell;

use super::console::Console;
use super::failure::Failure;
use super::{
    HELP, acl, backup, cluster, config, defaults, dev, explain, group, placement, quota, raft,
    recover, set_replicas, setup, status, topic, transaction, user,
};
use crate::{certs, logs};

/// The name of the program.
pub(super) const NAME: &str = "rivven-node";

#[derive(Parser)]
#[command(name = NAME, bin_name = NAME, version, override_help = HELP)]
#[command(args_conflicts_with_subcommands = true, args_override_self = true)]
pub(super) struct Cli {
    /// Print results and errors as JSON
    #[arg(long, global = true, display_order = 900)]
    pub(super) json: bool,
    #[command(subcommand)]
    pub(super) command: Option<Command>,
    #[command(flatten)]
    pub(super) node: config::RunArgs,
}

#[derive(Subcommand)]
pub(super) enum Command {
    Dev(dev::DevArgs),
    Setup(setup::SetupArgs),
    Config(config::ConfigArgs),
    Status(status::StatusArgs),
    Explain(explain::ExplainArgs),
    #[command(arg_required_else_help = false)]
    Topic(topic::TopicArgs),
    #[command(arg_required_else_help = false)]
    Defaults(defaults::DefaultsArgs),
    /// List the nodes, remove one, or move the controller
    #[command(subcommand, override_help = cluster::HELP, arg_required_else_help = false)]
    Cluster(cluster::ClusterArgs),
    /// List, describe, reset and delete consumer groups and share groups
    #[command(subcommand, override_help = group::HELP, arg_required_else_help = false)]
    Group(group::GroupArgs),
    #[command(arg_required_else_help = false)]
    Transaction(transaction::TransactionArgs),
    #[command(arg_required_else_help = false)]
    User(user::UserArgs),
    #[command(arg_required_else_help = false)]
    Acl(acl::AclArgs),
    #[command(arg_required_else_help = false)]
    Quota(quota::QuotaArgs),
    #[command(arg_required_else_help = false)]
    Bucket(crate::bucket::BucketArgs),
    Mirror(crate::mirror::MirrorArgs),
    Balancer(crate::balancer::BalancerArgs),
    #[command(flatten)]
    Placement(placement::PlacementArgs),
    SetReplicas(set_replicas::SetReplicasArgs),
    Retire(crate::retire::RetireArgs),
    Maintenance(crate::maintenance::MaintenanceArgs),
    KubernetesZone(crate::kubernetes_zone::ZoneArgs),
    Certs(certs::CertsArgs),
    #[command(arg_required_else_help = false)]
    Backup(backup::BackupArgs),
    /// Inspect, verify and salvage the partition logs of a stopped node
    #[command(subcommand, arg_required_else_help = false)]
    Log(logs::LogArgs),
    /// Inspect and verify the Raft store of a stopped node
    #[command(subcommand, override_help = raft::HELP, arg_required_else_help = false)]
    Raft(raft::RaftArgs),
    /// Recover from the loss of a majority of the voters
    #[command(override_help = recover::HELP)]
    RecoverQuorum(recover::RecoverArgs),
    /// Print a completion script for a shell
    #[command(after_help = "Examples:
  mkdir -p ~/.local/share/bash-completion/completions ~/.config/fish/completions
  rivven-node completions bash > ~/.local/share/bash-completion/completions/rivven-node
  rivven-node completions fish > ~/.config/fish/completions/rivven-node.fish")]
    Completions {
        #[arg(ignore_case = true)]
        shell: Shell,
    },
}

impl Cli {
    pub(super) fn run(self) -> Result<(), Failure> {
        let console = Console::new(self.json);
        let Some(command) = self.command else {
            return config::run_node(self.node, console);
        };
        match command {
            Command::Dev(args) => dev::run(args, console),
            Command::Setup(args) => setup::run(args, console),
            Command::Config(args) => config::run(args, console),
            Command::Status(args) => status::run(args, console),
            Command::Explain(args) => explain::run(&args, console),
            Command::Topic(args) => topic::run(args, console),
            Command::Defaults(args) => defaults::run(args, console),
            Command::Backup(args) => backup::run(args, console),
            Command::Cluster(args) => cluster::execute(&args, console),
            Command::Group(args) => group::execute(args, console),
            Command::Transaction(args) => transaction::run(args, console),
            Command::User(args) => user::run(args, console),
            Command::Acl(args) => acl::run(args, console),
            Command::Quota(args) => quota::run(args, console),
            Command::Bucket(args) => crate::bucket::run(args, console),
            Command::Mirror(args) => crate::mirror::run(args, console),
            Command::Balancer(args) => crate::balancer::run(&args, console),
            Command::Placement(args) => placement::execute(args, console),
            Command::SetReplicas(args) => set_replicas::run(&args, console),
            Command::Retire(args) => crate::retire::run(&args, console),
            Command::Maintenance(args) => crate::maintenance::run(&args, console),
            Command::KubernetesZone(args) => crate::kubernetes_zone::run(&args, console),
            Command::Certs(args) => certs::execute(args, console),
            Command::Log(args) => logs::execute(args, console),
            Command::Raft(args) => raft::execute(args, console),
            Command::RecoverQuorum(args) => recover::execute(args, console),
            Command::Completions { shell } => {
                completions(shell, console);
                Ok(())
            }
        }
    }
}

fn completions(shell: Shell, console: Console) {
    // The generator panics if it cannot write, so it gets a buffer and not a pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), NAME, &mut script);
    let mut script = String::from_utf8_lossy(&script).into_owned();
    if shell == Shell::Bash {
        // The generator spells a hyphen in a name in two ways, so that its cases would never match.
        script = script.replace("__subcmd__", "__");
    }
    let value = serde_json::json!({"shell": shell.to_string(), "script": script});
    console.print(&value, || script.clone());
}
