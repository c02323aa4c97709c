//! Runs the files in docs/deployment as far as that is possible without a service manager or a
//! container engine. Their paths move into a temporary directory, and their addresses to loopback.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rivven_cluster::transport::CertificateAuthority;
use rivven_harness::process::{Ports, workspace_root};
use rivven_harness::{Failure, free_address, http, wait};
use serde_json::Value;

use crate::tools::has_tool;
use crate::topics::{LIMIT, NODE, Running, run, success};

const INSTALLED: &str = "/usr/local/bin/rivven-node";
const SECRET: &str = "a secret for tests on loopback";
/// Those of `ClusterOptions::with_long_timeouts`, for a slow machine.
const LONG_TIMEOUTS: [(&str, &str); 3] = [
    ("RIVVEN_SWIM_SUSPICION_MULTIPLIER", "10"),
    ("RIVVEN_RAFT_ELECTION_TIMEOUT_MIN_MS", "1000"),
    ("RIVVEN_RAFT_ELECTION_TIMEOUT_MAX_MS", "2000"),
];

fn shipped(name: &str) -> String {
    fs::read_to_string(workspace_root().join("docs/deployment").join(name)).unwrap()
}

/// The rest of each line that starts with `prefix`.
fn after<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    let lines = text.lines();
    lines.filter_map(|line| line.strip_prefix(prefix)).collect()
}

/// Replaces the paths, the ports and the wildcard address of a deployment.
fn localize(text: &str, root: &Path, ip: Ipv4Addr, ports: Ports) -> String {
    let root = root.display();
    text.replace(INSTALLED, NODE)
        .replace("/var/lib/rivven", &format!("{root}/var/lib/rivven"))
        .replace("/etc/rivven", &format!("{root}/etc/rivven"))
        .replace("0.0.0.0", &ip.to_string())
        .replace(":9092", &format!(":{}", ports.client.port()))
        .replace(":9093", &format!(":{}", ports.cluster.port()))
        .replace(":9094", &format!(":{}", ports.admin.port()))
}

fn spawn(command: &mut Command, log: &Path) -> Running {
    let log = File::options().create(true).append(true).open(log).unwrap();
    Running(command.stderr(log).spawn().unwrap())
}

/// Sends a signal that is named as in `SIGTERM`.
fn signal(process: &Running, name: &str) {
    let script = format!("kill -{} {}", &name["SIG".len()..], process.0.id());
    success(run(Command::new("sh").args(["-c", &script]), b""));
}

async fn expect_code(admin: SocketAddr, path: &str, code: u16, log: &Path) {
    let probed = wait::until(path, LIMIT, async || match http::get(admin, path).await? {
        response if response.code == code => Ok(()),
        response => Err(Failure::new(response.body)),
    });
    if let Err(failure) = probed.await {
        panic!("{failure}\n{}", fs::read_to_string(log).unwrap());
    }
}

#[test]
fn systemd_accepts_the_unit() {
    if !has_tool("systemd") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let unit = dir.path().join("rivven-node.service");
    fs::write(
        &unit,
        shipped("rivven-node.service").replace(INSTALLED, NODE),
    )
    .unwrap();
    let output = run(
        Command::new("systemd-analyze").arg("verify").arg(&unit),
        b"",
    );
    // A misspelt key is only a warning. Other units of the host may cause warnings too.
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(!warnings.contains("rivven-node"), "{warnings}");
    success(output);
    let mut security = Command::new("systemd-analyze");
    security.args(["security", "--offline=true", "--threshold=20"]);
    success(run(security.arg(&unit), b""));
}

#[tokio::test]
async fn the_unit_starts_reloads_and_stops_a_node() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::free().unwrap());
    let local = |name| localize(&shipped(name), dir.path(), Ipv4Addr::LOCALHOST, ports);
    let unit = local("rivven-node.service");
    let setting = |key: &str| after(&unit, &format!("{key}="))[0];
    let (etc, log) = (dir.path().join("etc/rivven"), dir.path().join("log"));
    let mut config = local("node.yaml").replace("node-1", "localhost");
    for peer in ["node-2", "node-3"] {
        let seed = format!("{peer}:{}", ports.cluster.port());
        config = config.replace(&seed, &free_address().unwrap().to_string());
    }
    fs::create_dir_all(&etc).unwrap();
    fs::write(etc.join("node.yaml"), config).unwrap();
    let words: Vec<&str> = setting("ExecStart").split(' ').collect();
    let mut start = Command::new(words[0]);
    start
        .args(&words[1..])
        .env_clear()
        .env("HOSTNAME", "localhost");

    let without_secret = spawn(&mut start, &log).exit_status(LIMIT).await;
    assert_eq!(
        without_secret,
        setting("RestartPreventExitStatus").parse().ok()
    );
    fs::write(etc.join("secret"), SECRET).unwrap();
    let mut node = spawn(&mut start, &log);
    expect_code(ports.admin, "/livez", 200, &log).await;
    let state = dir.path().join("var/lib").join(setting("StateDirectory"));
    assert!(state.join("data/IDENTITY").exists());

    // The shell's own `kill` stands in for the program, which not every host has.
    let reload = setting("ExecReload").trim_start_matches("/bin/");
    let mut shell = Command::new("sh");
    shell.env("MAINPID", node.0.id().to_string());
    success(run(shell.args(["-c", reload]), b""));
    let reloaded = wait::until("the reload", LIMIT, async || {
        let text = fs::read_to_string(&log)?;
        text.contains("SIGHUP")
            .then_some(())
            .ok_or_else(|| Failure::new(text))
    });
    reloaded.await.unwrap();
    signal(&node, setting("KillSignal"));
    let timeout = humantime::parse_duration(setting("TimeoutStopSec")).unwrap();
    assert_eq!(node.exit_status(timeout).await, Some(0));
}

/// The pods of the StatefulSet as processes. Each has a loopback address of its own. They resolve
/// names through a hosts file of their own, in a mount namespace.
struct Pods {
    set: Value,
    image: String,
    dir: tempfile::TempDir,
    ports: Ports,
    ips: [Ipv4Addr; 3],
}

impl Pods {
    fn pod(&self) -> &Value {
        &self.set["spec"]["template"]["spec"]
    }

    fn name(&self, index: usize) -> String {
        format!("{}-{index}", self.set["metadata"]["name"].as_str().unwrap())
    }

    fn log(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("{index}.log"))
    }

    /// Publishes the DNS names that the headless service gives the pods.
    fn publish_names(&self) {
        let service = self.set["spec"]["serviceName"].as_str().unwrap();
        let line = |i| {
            format!(
                "{} {}.{service}.shop.svc.cluster.local\n",
                self.ips[i],
                self.name(i)
            )
        };
        fs::write(self.dir.path().join("hosts"), [0, 1, 2].map(line).concat()).unwrap();
    }

    /// Creates what the pod's volumes hold at first.
    fn mount_volumes(&self, index: usize) {
        let root = self.dir.path().join(self.name(index));
        for mount in self.pod()["containers"][0]["volumeMounts"]
            .as_array()
            .unwrap()
        {
            let dir = root.join(&mount["mountPath"].as_str().unwrap()[1..]);
            fs::create_dir_all(&dir).unwrap();
            if mount["name"] == self.set["spec"]["volumeClaimTemplates"][0]["metadata"]["name"] {
                fs::create_dir(dir.join("lost+found")).unwrap();
                continue;
            }
            for item in self.pod()["volumes"][0]["secret"]["items"]
                .as_array()
                .unwrap()
            {
                let content = if item["key"] == "secret" { SECRET } else { "" };
                fs::write(dir.join(item["path"].as_str().unwrap()), content).unwrap();
            }
        }
    }

    /// The image's variables, and then the pod's with `$(NAME)` expanded.
    fn environment(&self, index: usize) -> BTreeMap<String, String> {
        let pairs = after(&self.image, "ENV ").into_iter();
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap());
        let mut env: BTreeMap<_, _> = pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
        for variable in self.pod()["containers"][0]["env"].as_array().unwrap() {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => self.name(index),
                Some("metadata.namespace") => "shop".to_owned(),
                _ => variable["value"].as_str().unwrap().to_owned(),
            };
            let expand =
                |value: String, (k, v): (&String, &String)| value.replace(&format!("$({k})"), v);
            let value = env.iter().fold(value, expand);
            env.insert(variable["name"].as_str().unwrap().to_owned(), value);
        }
        env
    }

    /// The image's entry point inside a pod.
    fn command(&self, index: usize) -> Command {
        let root = self.dir.path().join(self.name(index));
        let local = |text: &str| localize(text, &root, self.ips[index], self.ports);
        let entry_point: Vec<String> =
            serde_json::from_str(after(&self.image, "ENTRYPOINT ")[0]).unwrap();
        let script = r#"for f in hosts nsswitch.conf; do mount --bind "$0/$f" /etc/$f || exit; done; exec "$@""#;
        let mut command = Command::new("unshare");
        command
            .args(["-rm", "sh", "-c", script])
            .arg(self.dir.path());
        command.args(entry_point.iter().map(|word| local(word)));
        command
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.envs(
            self.environment(index)
                .iter()
                .map(|(name, value)| (name, local(value))),
        );
        command.envs(LONG_TIMEOUTS);
        command
    }

    fn start(&self, index: usize) -> Running {
        spawn(&mut self.command(index), &self.log(index))
    }

    async fn expect_probe(&self, index: usize, probe: &str, code: u16) {
        let container = &self.pod()["containers"][0];
        let get = &container[probe]["httpGet"];
        let mut ports = container["ports"].as_array().unwrap().iter();
        let port = &ports.find(|port| port["name"] == get["port"]).unwrap()["containerPort"];
        let admin = localize(
            &format!("0.0.0.0:{port}"),
            Path::new(""),
            self.ips[index],
            self.ports,
        );
        let path = get["path"].as_str().unwrap();
        expect_code(admin.parse().unwrap(), path, code, &self.log(index)).await;
    }

    async fn stop(&self, pod: &mut Running) {
        signal(pod, after(&self.image, "STOPSIGNAL ")[0]);
        let grace = self.pod()["terminationGracePeriodSeconds"]
            .as_u64()
            .unwrap();
        assert_eq!(pod.exit_status(Duration::from_secs(grace)).await, Some(0));
    }

    fn topic(&self, index: usize, line: &str, input: &str) -> String {
        let bootstrap = format!("{}:{}", self.ips[index], self.ports.client.port());
        let mut command = self.command(index);
        command
            .arg("topic")
            .args(line.split(' '))
            .args(["--bootstrap", &bootstrap]);
        success(run(&mut command, input.as_bytes()))
    }
}

fn manifest(kind: &str) -> Value {
    let documents: Vec<Value> = serde_saphyr::from_multiple(&shipped("kubernetes.yaml")).unwrap();
    documents.into_iter().find(|d| d["kind"] == kind).unwrap()
}

#[test]
fn the_kubernetes_objects_and_the_image_fit_together() {
    let (set, headless) = (&manifest("StatefulSet")["spec"], manifest("Service"));
    let (labels, pod) = (
        &set["template"]["metadata"]["labels"],
        &set["template"]["spec"],
    );
    assert_eq!(set["serviceName"], headless["metadata"]["name"]);
    assert_eq!(&set["selector"]["matchLabels"], labels);
    assert_eq!(&headless["spec"]["selector"], labels);
    assert_eq!(
        manifest("PodDisruptionBudget")["spec"]["selector"],
        set["selector"]
    );
    assert_eq!(
        manifest("NetworkPolicy")["spec"]["podSelector"],
        set["selector"]
    );
    // No pod is ready before the cluster has formed, so neither starts nor names may wait for that.
    assert_eq!(set["podManagementPolicy"], "Parallel");
    assert_eq!(headless["spec"]["publishNotReadyAddresses"], true);

    let (image, security) = (shipped("Containerfile"), &pod["securityContext"]);
    let user = format!("{}:{}", security["runAsUser"], security["fsGroup"]);
    assert_eq!(after(&image, "USER "), [user]);
    let mount = &pod["containers"][0]["volumeMounts"][0]["mountPath"];
    assert_eq!(mount, after(&image, "VOLUME ")[0]);
    let ignore = shipped("Containerfile.dockerignore");
    let workspace = fs::read_to_string(workspace_root().join("Cargo.toml")).unwrap();
    let members: Vec<String> = serde_json::from_str(after(&workspace, "members = ")[0]).unwrap();
    for member in members {
        let top = member.split('/').next().unwrap();
        assert!(after(&ignore, "!").contains(&top), "the build lacks {top}");
    }
}

#[tokio::test]
async fn the_pods_form_a_cluster_and_survive_new_addresses() {
    if !has_tool("unshare") {
        return;
    }
    let loopback = |first: u8| [0, 1, 2].map(|index| Ipv4Addr::new(127, 0, 0, first + index));
    let mut pods = Pods {
        set: manifest("StatefulSet"),
        image: shipped("Containerfile"),
        dir: tempfile::tempdir().unwrap(),
        ports: Ports::free().unwrap(),
        ips: loopback(10),
    };
    fs::write(pods.dir.path().join("hosts"), "").unwrap();
    fs::write(pods.dir.path().join("nsswitch.conf"), "hosts: files\n").unwrap();
    (0..3).for_each(|index| pods.mount_volumes(index));

    // The names appear only after the pods have started.
    let mut running = [0, 1, 2].map(|index| pods.start(index));
    for index in 0..3 {
        pods.expect_probe(index, "startupProbe", 200).await;
        pods.expect_probe(index, "livenessProbe", 200).await;
        pods.expect_probe(index, "readinessProbe", 503).await;
    }
    pods.publish_names();
    for index in 0..3 {
        pods.expect_probe(index, "readinessProbe", 200).await;
    }
    let active = wait::until("three brokers", LIMIT, async || {
        let status = http::get(
            SocketAddr::from((pods.ips[0], pods.ports.admin.port())),
            "/status",
        );
        let status = rivven_harness::Status::parse(&status.await?.body)?;
        (status.active_brokers == 3)
            .then_some(())
            .ok_or_else(|| Failure::new(format!("{status:?}")))
    });
    active.await.unwrap();
    pods.topic(0, "create orders -p 1 --set min.insync.replicas=3", "");
    pods.topic(0, "produce orders --timeout 90s", "before\n");

    // A rolling update gives each pod a new address, and its name follows only after the start.
    for (index, ip) in loopback(20).into_iter().enumerate() {
        pods.stop(&mut running[index]).await;
        pods.ips[index] = ip;
        running[index] = pods.start(index);
        pods.expect_probe(index, "startupProbe", 200).await;
        pods.publish_names();
        pods.expect_probe(index, "readinessProbe", 200).await;
    }
    pods.topic(2, "produce orders --timeout 90s", "after\n");
    assert_eq!(pods.topic(2, "consume orders -n 2", ""), "before\nafter\n");
}

/// Applies the JSON patch of `kubernetes-tls.yaml`.
fn with_tls(mut set: Value) -> Value {
    let patch: Vec<Value> = serde_saphyr::from_str(&shipped("kubernetes-tls.yaml")).unwrap();
    for step in patch {
        let path = step["path"].as_str().unwrap();
        let (list, item) = path.rsplit_once('/').unwrap();
        let list = set.pointer_mut(list).unwrap();
        match (step["op"].as_str().unwrap(), item) {
            ("test", _) => assert_eq!(list[item], step["value"]),
            ("add", "-") => list.as_array_mut().unwrap().push(step["value"].clone()),
            ("remove", _) => drop(list.as_array_mut().unwrap().remove(item.parse().unwrap())),
            _ => panic!("{step}"),
        }
    }
    set
}

/// Updates a mounted Secret as the kubelet does.
fn project(dir: &Path, version: u32, files: &[(&str, &str)]) {
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    let data = dir.join(format!("..{version}"));
    fs::create_dir_all(&data).unwrap();
    for (name, text) in files {
        fs::write(data.join(name), text).unwrap();
        fs::set_permissions(data.join(name), fs::Permissions::from_mode(0o440)).unwrap();
        drop(symlink(format!("..data/{name}"), dir.join(name)));
    }
    symlink(format!("..{version}"), dir.join("..data_tmp")).unwrap();
    fs::rename(dir.join("..data_tmp"), dir.join("..data")).unwrap();
}

#[tokio::test]
async fn a_pod_with_tls_takes_the_certificate_that_cert_manager_renews() {
    if !has_tool("unshare") {
        return;
    }
    let mut pods = Pods {
        set: manifest("StatefulSet"),
        image: shipped("Containerfile"),
        dir: tempfile::tempdir().unwrap(),
        ports: Ports::free().unwrap(),
        ips: [30, 31, 32].map(|last| Ipv4Addr::new(127, 0, 0, last)),
    };
    fs::write(pods.dir.path().join("nsswitch.conf"), "hosts: files\n").unwrap();
    pods.publish_names();
    pods.mount_volumes(0);
    pods.set = with_tls(pods.set);

    let objects = shipped("cert-manager.yaml").replace(".default", ".shop");
    let objects: Vec<Value> = serde_saphyr::from_multiple(&objects).unwrap();
    let wanted = &objects.last().unwrap()["spec"];
    assert_eq!(
        wanted["secretName"],
        pods.pod()["volumes"][1]["secret"]["secretName"]
    );
    let hosts: Vec<String> = serde_json::from_value(wanted["dnsNames"].clone()).unwrap();
    let ca = CertificateAuthority::create("shop".parse().unwrap(), 100).unwrap();
    let etc = pods.dir.path().join(pods.name(0)).join("etc");
    let renew = |days| {
        let issued = ca.issue_server(&hosts, days).unwrap();
        let files = [
            ("tls.crt", issued.certificate_pem.as_str()),
            ("tls.key", &issued.key_pem),
            ("ca.crt", ca.certificate_pem()),
        ];
        project(&etc.join("rivven-tls"), days, &files);
    };
    renew(30);
    fs::create_dir(etc.join("rivven-admin")).unwrap();
    fs::write(etc.join("password"), SECRET).unwrap();
    let in_pod = |line: &str| {
        let mut command = pods.command(0);
        success(run(command.current_dir(&etc).args(line.split(' ')), b""))
    };
    in_pod(
        "user credentials admin --out rivven-admin/admin.credentials --new-password-file password",
    );

    // One pod stands for all three.
    let mut node = pods.command(0);
    node.env("RIVVEN_MODE", "standalone")
        .env_remove("RIVVEN_SEEDS");
    let _running = spawn(&mut node, &pods.log(0));
    pods.expect_probe(0, "readinessProbe", 200).await;
    renew(90);
    let renewed = wait::until("both ports have switched", LIMIT, async || {
        let log = fs::read_to_string(pods.log(0))?;
        let count = log.matches("read the certificates for clients").count();
        (count == 2).then_some(()).ok_or_else(|| Failure::new(log))
    });
    renewed.await.unwrap();
    let port = pods.ports.client.port();
    in_pod(&format!(
        "topic list --bootstrap rivven-0.rivven-nodes.shop.svc.cluster.local:{port} \
         --ca-file rivven-tls/ca.crt --user admin --password-file password"
    ));
}
