//! A cluster that `rivven-node setup` has written, for the tests of security.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use rivven_harness::{Failure, free_address, http, wait};
use rustix::process::{Pid, Signal, kill_process};

use super::configuration::Running;

pub(crate) const LIMIT: Duration = Duration::from_secs(120);
/// The machine may be loaded.
const LONG_TIMEOUTS: [(&str, &str); 3] = [
    ("RIVVEN_RAFT_ELECTION_TIMEOUT_MIN_MS", "500ms"),
    ("RIVVEN_RAFT_ELECTION_TIMEOUT_MAX_MS", "1s"),
    ("RIVVEN_SESSION_TIMEOUT_MS", "10s"),
];

/// Nodes on loopback with SASL over TLS, enforced ACLs and a login on the admin port. The super user
/// is `admin`.
pub(crate) struct SecureCluster {
    nodes: Vec<Option<Running>>,
    /// The Kafka, peer and admin address of each node.
    addresses: Vec<[SocketAddr; 3]>,
    dir: tempfile::TempDir,
}

impl SecureCluster {
    /// Runs `setup` for `count` nodes, and starts none.
    pub(crate) fn write(count: usize) -> Self {
        let free = |_| [(); 3].map(|()| free_address().unwrap());
        let cluster = Self {
            nodes: (0..count).map(|_| None).collect(),
            addresses: (0..count).map(free).collect(),
            dir: tempfile::tempdir().unwrap(),
        };
        let ports = cluster.addresses.iter().flatten();
        let ports: Vec<_> = ports.map(|address| address.port().to_string()).collect();
        let (nodes, ports) = (vec!["127.0.0.1"; count].join(","), ports.join(","));
        cluster.run(&format!("setup --out . --node {nodes} --ports {ports}"));
        cluster
    }

    /// Starts a node with further `variables`. Its log is appended to [`Self::log`].
    pub(crate) fn spawn(&mut self, index: usize, variables: &[(&str, &str)]) {
        let name = format!("node-{}", index + 1);
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path(&format!("{name}/node.log")));
        let mut command = self.command(&format!("--config {name}/node.yaml"));
        command.envs(LONG_TIMEOUTS).envs(variables.iter().copied());
        self.nodes[index] = Some(Running(command.stderr(log.unwrap()).spawn().unwrap()));
    }

    /// Waits until each node that was started is ready.
    pub(crate) async fn wait_ready(&self) {
        for index in (0..self.nodes.len()).filter(|index| self.nodes[*index].is_some()) {
            let ready = async || match http::get(self.admin(index), "/readyz").await {
                Ok(response) if response.code == 200 => Ok(()),
                _ => Err(Failure::new(self.log(index))),
            };
            wait::until("the node is ready", LIMIT, ready)
                .await
                .unwrap();
        }
    }

    /// Like `kill -9`.
    pub(crate) fn kill(&mut self, index: usize) {
        self.nodes[index] = None;
    }

    pub(crate) fn hang_up(&self, index: usize) {
        let pid = Pid::from_child(&self.nodes[index].as_ref().unwrap().0);
        kill_process(pid, Signal::HUP).unwrap();
    }

    pub(crate) fn kafka(&self, index: usize) -> SocketAddr {
        self.addresses[index][0]
    }

    pub(crate) fn admin(&self, index: usize) -> SocketAddr {
        self.addresses[index][2]
    }

    /// A path in the directory that `setup` has written, such as `client/kcat.conf`.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.path(name)).unwrap_or_default()).into_owned()
    }

    pub(crate) fn log(&self, index: usize) -> String {
        self.read(&format!("node-{}/node.log", index + 1))
    }

    /// The password of `admin`.
    pub(crate) fn password(&self) -> String {
        self.read("client/admin.password").trim().to_owned()
    }

    pub(crate) fn ca(&self) -> PathBuf {
        self.path("client/ca.pem")
    }

    pub(crate) fn client_config(&self) -> PathBuf {
        self.path("client/client.yaml")
    }

    /// `rivven-node` with the words of `line`, in the cluster's directory and with its client settings.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rivven-node"));
        command
            .env_clear()
            .env("RIVVEN_CLIENT_CONFIG", self.client_config());
        command.current_dir(&self.dir).args(line.split_whitespace());
        command
    }

    /// The standard output of a command that must succeed.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let Output {
            status,
            stdout,
            stderr,
        } = self.command(line).output().unwrap();
        let [stdout, stderr] =
            [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert!(status.success(), "{line}: {stdout}{stderr}");
        stdout
    }
}
