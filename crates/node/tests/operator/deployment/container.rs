//! Runs the image's entry point as a process. Each container has a directory for its files and a
//! loopback address. It resolves names through a hosts file, in a mount namespace.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use rivven_harness::free_address;

use super::{after, shipped, with_built_program};

/// The deadline of every wait. It suits a host that is several times slower than an idle one.
pub(super) const DEADLINE: Duration = Duration::from_secs(480);
/// The pause between two polls of another process.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// The ports that the chart and the Compose file use.
const PORTS: [u16; 7] = [9092, 9093, 9094, 9095, 9192, 9292, 19_092];
/// Those of `ClusterOptions::with_long_timeouts`, and a session to match, for a slow machine.
const LONG_TIMEOUTS: [(&str, &str); 4] = [
    ("RIVVEN_SWIM_SUSPICION_MULTIPLIER", "10"),
    ("RIVVEN_RAFT_ELECTION_TIMEOUT_MIN_MS", "1000"),
    ("RIVVEN_RAFT_ELECTION_TIMEOUT_MAX_MS", "2000"),
    ("RIVVEN_SESSION_TIMEOUT_MS", "9000"),
];
/// The hosts file is a mount, so it is overwritten in place, always with this length.
const HOSTS_BYTES: usize = 4_096;

/// Polls until `probe` returns a value.
#[track_caller]
pub(super) fn eventually<T>(what: &str, mut probe: impl FnMut() -> Result<T, String>) -> T {
    println!("waiting for: {what}");
    let started = Instant::now();
    loop {
        match probe() {
            Ok(value) => return value,
            Err(last) => assert!(started.elapsed() < DEADLINE, "not in time: {what}: {last}"),
        }
        std::thread::park_timeout(TICK);
    }
}

/// The names and ports that containers share.
#[derive(Clone)]
pub(super) struct Network {
    dir: PathBuf,
    ports: BTreeMap<u16, u16>,
}

impl Network {
    pub(super) fn new(dir: PathBuf) -> Self {
        let ports = PORTS.map(|port| (port, free_address().unwrap().port()));
        let ports = ports.into();
        Self { dir, ports }.without_names()
    }

    /// A network with the same ports and a hosts file of its own.
    pub(super) fn outside(&self) -> Self {
        let (dir, ports) = (self.dir.join("outside"), self.ports.clone());
        Self { dir, ports }.without_names()
    }

    fn without_names(self) -> Self {
        fs::create_dir_all(&self.dir).unwrap();
        fs::write(self.dir.join("nsswitch.conf"), "hosts: files\n").unwrap();
        fs::write(self.dir.join("hosts"), "").unwrap();
        self
    }

    pub(super) fn publish(&self, names: impl IntoIterator<Item = (String, Ipv4Addr)>) {
        let lines = names.into_iter().map(|(name, ip)| format!("{ip} {name}\n"));
        let text = format!("{:\n<HOSTS_BYTES$}", lines.collect::<String>());
        let hosts = File::options().write(true).open(self.dir.join("hosts"));
        hosts.unwrap().write_all(text.as_bytes()).unwrap();
    }

    pub(super) fn address(&self, ip: Ipv4Addr, port: u16) -> SocketAddr {
        SocketAddr::from((ip, self.ports[&port]))
    }

    fn with_free_ports(&self, text: &str) -> String {
        let replace = |(index, part): (usize, &str)| {
            let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
            let port = part[..part.len() - rest.len()].parse().ok();
            match port.and_then(|port| self.ports.get(&port)) {
                Some(free) if index > 0 => format!("{free}{rest}"),
                _ => part.to_owned(),
            }
        };
        let parts: Vec<String> = text.split(':').enumerate().map(replace).collect();
        parts.join(":")
    }
}

#[derive(Clone)]
pub(super) struct Container {
    pub(super) network: Network,
    pub(super) root: PathBuf,
    pub(super) ip: Ipv4Addr,
}

impl Container {
    /// Replaces the paths, the ports and the wildcard address.
    pub(super) fn localize(&self, text: &str) -> String {
        let root = self.root.display();
        (self.network.with_free_ports(text))
            .replace("/var/lib/rivven", &format!("{root}/var/lib/rivven"))
            .replace("/etc/rivven", &format!("{root}/etc/rivven"))
            .replace("0.0.0.0", &self.ip.to_string())
    }

    /// Makes the directory `volume` appear at `path`.
    pub(super) fn mount(&self, volume: &Path, path: &str) {
        let link = self.root.join(path.trim_start_matches('/'));
        fs::create_dir_all(volume).unwrap();
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        drop(fs::remove_file(&link));
        std::os::unix::fs::symlink(volume, link).unwrap();
    }

    /// The entry point with these arguments. `variables` override those of the image.
    pub(super) fn command(
        &self,
        arguments: &[impl AsRef<str>],
        variables: &BTreeMap<String, String>,
    ) -> Command {
        let image = shipped("Containerfile");
        let entry_point = with_built_program(after(&image, "ENTRYPOINT ")[0]);
        let entry_point: Vec<String> = serde_json::from_str(&entry_point).unwrap();
        let script = r#"for f in hosts nsswitch.conf; do mount --bind "$0/$f" /etc/$f || exit; done; exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-c", script]);
        command.arg(&self.network.dir).args(entry_point);
        command.args(arguments.iter().map(|word| self.localize(word.as_ref())));
        let of_image = after(&image, "ENV ").into_iter();
        let of_image = of_image.map(|pair| pair.split_once('=').unwrap());
        let all = of_image.chain(variables.iter().map(|(k, v)| (k.as_str(), v.as_str())));
        command.env_clear().envs(LONG_TIMEOUTS);
        command.envs(all.map(|(name, value)| (name, self.localize(value))));
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command
    }
}
