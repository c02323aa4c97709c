//! A real etcd, API server and controller manager on loopback, without a scheduler or a kubelet.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rivven_cluster::transport::CertificateAuthority;
use rivven_harness::free_address;
use serde_json::{Value, json};

use super::container::eventually;
use super::{chart, spawn};
use crate::topics::{Running, run, success};

pub(super) const NAMESPACE: &str = "shop";
/// The path of the core objects in that namespace.
pub(super) const CORE: &str = "/api/v1/namespaces/shop";
pub(super) const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The number of Node objects. Pod N runs on `host-N`, which is in `zone-N`.
const HOSTS: usize = 4;
const CONTROLLERS: &str = "statefulset,disruption,job,garbagecollector,serviceaccount,\
    endpointslice,root-ca-cert-publisher";
const HTTP_TIMEOUT: Duration = Duration::from_secs(60);

/// One request in HTTP/1.0. Returns the status and the body.
pub(super) fn http(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
) -> Result<(u16, String), String> {
    let kind = match method {
        "PATCH" => "merge-patch+json",
        _ => "json",
    };
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Type: application/{kind}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut response = String::new();
    let exchanged = TcpStream::connect(address).and_then(|mut stream| {
        stream.set_read_timeout(Some(HTTP_TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut response)
    });
    exchanged.map_err(|error| error.to_string())?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok((code.ok_or("no status")?, body.to_owned()))
}

/// The API server, through `kubectl proxy`.
#[derive(Clone, Copy)]
pub(super) struct Api {
    proxy: SocketAddr,
    /// Its own port, with TLS.
    pub(super) server: SocketAddr,
}

impl Api {
    pub(super) fn send(self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let body = Some(body).filter(|body| !body.is_null());
        let body = body.map(Value::to_string).unwrap_or_default();
        match http(self.proxy, method, path, &body)? {
            (200..300, body) => serde_json::from_str(&body).map_err(|e| e.to_string()),
            (code, body) => Err(format!("{code} {body}")),
        }
    }

    pub(super) fn get(self, path: &str) -> Result<Value, String> {
        self.send("GET", path, &Value::Null)
    }
}

pub(super) struct ControlPlane {
    pub(super) api: Api,
    dir: PathBuf,
    processes: Vec<Running>,
}

impl ControlPlane {
    pub(super) fn start(dir: &Path) -> Self {
        let [proxy, server, etcd, peer] = [(); 4].map(|()| free_address().unwrap());
        let mut plane = Self {
            api: Api { proxy, server },
            dir: dir.to_owned(),
            processes: Vec::new(),
        };
        plane.write_credentials();
        plane.launch(&format!(
            "etcd --data-dir etcd --listen-client-urls http://{etcd} --advertise-client-urls \
             http://{etcd} --listen-peer-urls http://{peer} --initial-advertise-peer-urls \
             http://{peer} --initial-cluster default=http://{peer}"
        ));
        plane.launch(&format!(
            "kube-apiserver --etcd-servers http://{etcd} --bind-address 127.0.0.1 --secure-port {} \
             --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
             --tls-cert-file server.pem --tls-private-key-file server.key \
             --token-auth-file tokens.csv --authorization-mode RBAC \
             --service-account-issuer https://{server} --service-account-key-file server.pem \
             --service-account-signing-key-file server.key --service-cluster-ip-range 198.51.100.0/24 \
             --feature-gates PodTopologyLabelsAdmission=true",
            server.port()
        ));
        let port = proxy.port();
        plane.launch(&format!(
            "kubectl proxy --kubeconfig kubeconfig --port {port}"
        ));
        eventually("the API server", || {
            let log = fs::read_to_string(dir.join("kube-apiserver.log")).unwrap();
            let runs = |process: &mut Running| process.0.try_wait().unwrap().is_none();
            assert!(plane.processes.iter_mut().all(runs), "{log}");
            let (code, _) = http(proxy, "GET", "/readyz", "")?;
            (code == 200).then_some(()).ok_or(log)
        });
        plane.populate();
        plane
    }

    pub(super) fn start_controllers(&mut self) {
        self.launch(&format!(
            "kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --leader-elect=false \
             --root-ca-file ca.pem --controllers {CONTROLLERS}"
        ));
    }

    fn write_credentials(&self) {
        let ca = CertificateAuthority::create("kubernetes".parse().unwrap(), 2).unwrap();
        let issued = ca.issue_server(&["127.0.0.1".to_owned()], 1).unwrap();
        let token = format!(
            "{:x}",
            std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0)
        );
        let server = format!("https://{}", self.api.server);
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": server, "certificate-authority": "ca.pem"}}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
        });
        for (name, text) in [
            ("ca.pem", ca.certificate_pem()),
            ("server.pem", &issued.certificate_pem),
            ("server.key", &issued.key_pem),
            ("tokens.csv", &format!("{token},test,test,system:masters\n")),
            ("kubeconfig", &kubeconfig.to_string()),
        ] {
            fs::write(self.dir.join(name), text).unwrap();
        }
    }

    fn launch(&mut self, line: &str) {
        let (program, arguments) = line.split_once(' ').unwrap();
        let mut command = self.tool(program);
        command.args(arguments.split(' '));
        let log = self.dir.join(format!("{program}.log"));
        self.processes.push(spawn(&mut command, &log));
    }

    /// A program that knows no other cluster, and keeps its caches in the test's directory.
    fn tool(&self, program: &str) -> Command {
        let mut command = chart::isolated(program, &self.dir);
        command.env("KUBECONFIG", self.dir.join("kubeconfig"));
        command
    }

    pub(super) fn command(&self, program: &str, line: &str) -> Command {
        let mut command = self.tool(program);
        command.args(["--kubeconfig", "kubeconfig"]);
        command.args(line.split_whitespace());
        command
    }

    /// Creates the namespace, the hosts, and the kinds of cert-manager and the Prometheus Operator.
    fn populate(&self) {
        let labels = json!({
            "pod-security.kubernetes.io/enforce": "restricted",
            "pod-security.kubernetes.io/warn": "restricted",
        });
        let namespace = json!({"metadata": {"name": NAMESPACE, "labels": labels}});
        let create = |path, object: &Value| drop(self.api.send("POST", path, object).unwrap());
        create("/api/v1/namespaces", &namespace);
        for n in 0..HOSTS {
            let (name, zone) = (format!("host-{n}"), format!("zone-{n}"));
            let host = json!({"metadata": {"name": name, "labels": {ZONE_LABEL: zone}}});
            create("/api/v1/nodes", &host);
        }
        if let Some(definitions) = std::env::var_os("RIVVEN_CRDS") {
            let mut command = self.command("kubectl", "create --filename");
            success(run(command.arg(definitions), b""));
        } else {
            for (group, kind) in [
                ("cert-manager.io", "Certificate"),
                ("cert-manager.io", "Issuer"),
                ("monitoring.coreos.com", "PodMonitor"),
                ("monitoring.coreos.com", "ServiceMonitor"),
                ("monitoring.coreos.com", "PrometheusRule"),
            ] {
                let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
                create(path, &definition_without_schema(group, kind));
            }
        }
        let established = "wait crd --all --for condition=Established --timeout 5m";
        success(run(&mut self.command("kubectl", established), b""));
    }
}

fn definition_without_schema(group: &str, kind: &str) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let anything = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    json!({
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": anything}}],
        },
    })
}
