//! Plays the parts of the scheduler, the kubelet and the cluster's DNS. Each pod has a thread.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::{Value, json};

use super::container::{Container, Network, TICK};
use super::control_plane::{Api, CORE};
use super::pod::{self, text};

/// What the test and the pods' threads share.
#[derive(Default)]
pub(super) struct State {
    /// The pods on the API server, by their uid.
    pub(super) listed: BTreeMap<String, Value>,
    /// The newest pod of each name that has mounted its volumes.
    pub(super) started: BTreeMap<String, Started>,
    /// The containers of pods with this prefix are killed, and do not start.
    pub(super) down: Option<String>,
    /// The API server learns nothing of the pods with this prefix.
    pub(super) muted: Option<String>,
    /// The time that a new pod takes to start.
    pub(super) start_delay: Duration,
    /// Raising it makes the pods read their Secrets and ConfigMaps again.
    pub(super) volume_version: u32,
    pub(super) is_stopping: bool,
}

#[derive(Clone)]
pub(super) struct Started {
    pub(super) container: Container,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) dns_name: Option<String>,
}

#[derive(Clone)]
pub(super) struct Host {
    pub(super) api: Api,
    pub(super) dir: PathBuf,
    pub(super) network: Network,
    state: Arc<Mutex<State>>,
}

impl Host {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn register(&self, name: &str, pod: Started) {
        let mut state = self.state();
        state.started.insert(name.to_owned(), pod);
        let pods = state.started.values();
        let names = pods.filter_map(|pod| Some((pod.dns_name.clone()?, pod.container.ip)));
        self.network.publish(names);
    }

    /// The file that all pods of this name log to. The pods of one Job share one.
    pub(super) fn log_file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.pod.log"))
    }

    pub(super) fn log(&self, name: &str) -> String {
        fs::read_to_string(self.log_file(name)).unwrap_or_default()
    }

    pub(super) fn ip(&self, pod: &str) -> Ipv4Addr {
        self.state().started[pod].container.ip
    }

    /// The admin ports of the pods of the StatefulSet, whether they run or not.
    pub(super) fn admin_ports(&self) -> Vec<SocketAddr> {
        let state = self.state();
        let pods = state.started.values().filter(|pod| pod.dns_name.is_some());
        let port = |pod: &Started| self.network.address(pod.container.ip, 9094);
        pods.map(port).collect()
    }

    /// What `kubectl exec POD -- rivven-node LINE` runs.
    pub(super) fn exec(&self, pod: &str, line: &str) -> Command {
        let pod = self.state().started[pod].clone();
        let words: Vec<&str> = line.split(' ').collect();
        pod.container.command(&words, &pod.variables)
    }

    fn serve(&self) {
        let (mut seen, mut threads) = (BTreeSet::new(), Vec::new());
        while !self.state().is_stopping {
            std::thread::park_timeout(TICK * 2);
            let Ok(list) = self.api.get(&format!("{CORE}/pods")) else {
                continue;
            };
            let pods = list["items"].as_array().unwrap();
            let uid = |pod: &Value| text(&pod["metadata"]["uid"]).to_owned();
            self.state().listed = pods.iter().map(|pod| (uid(pod), pod.clone())).collect();
            for pod in pods {
                if pod["spec"]["nodeName"].is_null() {
                    self.schedule(text(&pod["metadata"]["name"]));
                } else if seen.insert(uid(pod)) {
                    // Every pod gets a new address, also one that replaces a pod of its name.
                    let number = u8::try_from(seen.len()).unwrap();
                    let (host, pod) = (self.clone(), pod.clone());
                    threads.push(std::thread::spawn(move || pod::run(host, pod, number)));
                }
            }
        }
        threads.into_iter().for_each(|pod| pod.join().unwrap());
    }

    /// A failure is tried again in the next round.
    fn schedule(&self, name: &str) {
        let ordinal = name.strip_prefix("rivven-").and_then(|n| n.parse().ok());
        let host = format!("host-{}", ordinal.unwrap_or(0_u32));
        let binding = json!({"metadata": {"name": name}, "target": {"kind": "Node", "name": host}});
        let path = format!("{CORE}/pods/{name}/binding");
        drop(self.api.send("POST", &path, &binding));
    }
}

/// Kills all pods when it is dropped.
pub(super) struct Kubelet {
    pub(super) host: Host,
    thread: Option<JoinHandle<()>>,
}

impl Kubelet {
    pub(super) fn start(api: Api, dir: PathBuf) -> Self {
        let (network, state) = (Network::new(dir.join("dns")), Arc::default());
        let host = Host {
            api,
            dir,
            network,
            state,
        };
        let served = host.clone();
        let thread = Some(std::thread::spawn(move || served.serve()));
        Self { host, thread }
    }
}

impl Drop for Kubelet {
    fn drop(&mut self) {
        self.host.state().is_stopping = true;
        let outcome = self.thread.take().unwrap().join();
        if !std::thread::panicking() {
            return outcome.unwrap();
        }
        for entry in fs::read_dir(&self.host.dir).unwrap().flatten() {
            if let Some(pod) = entry.file_name().to_string_lossy().strip_suffix(".pod.log") {
                let log = self.host.log(pod);
                let lines: Vec<&str> = log.lines().collect();
                let last = &lines[lines.len().saturating_sub(40)..];
                println!("--- {pod}\n{}", last.join("\n"));
            }
        }
    }
}
