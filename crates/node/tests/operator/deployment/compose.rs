//! Starts real nodes from the services of the Compose file.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use rivven_harness::process::workspace_root;
use serde_json::Value;

use super::container::{Container, Network, eventually};
use super::pod::{items, text};
use super::{chart, spawn};
use crate::tools::has_tool;
use crate::topics::{NODE, run, success};

/// Publishes a port as a container engine does, for as long as the tests run.
fn forward(from: SocketAddr, to: SocketAddr) {
    let listener = TcpListener::bind(from).unwrap();
    let copy = |mut from: TcpStream, mut to: TcpStream| {
        std::thread::spawn(move || {
            drop(io::copy(&mut from, &mut to));
            drop(to.shutdown(Shutdown::Both));
        })
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            if let Ok(server) = TcpStream::connect(to) {
                copy(client.try_clone().unwrap(), server.try_clone().unwrap());
                copy(server, client);
            }
        }
    });
}

#[test]
#[ignore = "runs in cargo xtask soak end-to-end"]
fn the_compose_file_starts_three_nodes_that_the_host_reaches() {
    if !has_tool("compose") || !has_tool("unshare") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut config = chart::isolated("docker-compose", dir.path());
    config
        .arg("--file")
        .arg(workspace_root().join("docs/deployment/compose.yaml"));
    let config = success(run(config.args(["config", "--format", "json"]), b""));
    let config: Value = serde_json::from_str(&config).unwrap();
    let services = config["services"].as_object().unwrap();
    let network = Network::new(dir.path().join("dns"));
    let ips = [1, 2, 3].map(|last| Ipv4Addr::new(127, 0, 2, last));
    network.publish(services.keys().cloned().zip(ips));

    let (mut nodes, mut checks) = (Vec::new(), Vec::new());
    for ((name, service), ip) in services.iter().zip(ips) {
        let (network, root) = (network.clone(), dir.path().join(format!("{name}.root")));
        let container = Container { network, root, ip };
        let (volume, kafka) = (&service["volumes"][0], &service["ports"][0]);
        container.mount(
            &dir.path().join(text(&volume["source"])),
            text(&volume["target"]),
        );
        let address = |ip, port: String| container.network.address(ip, port.parse().unwrap());
        let host_ip = text(&kafka["host_ip"]).parse().unwrap();
        let published = address(host_ip, text(&kafka["published"]).to_owned());
        forward(published, address(ip, kafka["target"].to_string()));
        let variables: BTreeMap<_, _> =
            serde_json::from_value(service["environment"].clone()).unwrap();
        let log = dir.path().join(format!("{name}.log"));
        nodes.push(spawn(&mut container.command(&[""; 0], &variables), &log));
        // The container's own loopback address stands for the default of the command.
        let test = items(&service["healthcheck"]["test"])[2..].iter().map(text);
        let test: Vec<&str> = test.chain(["--admin", "0.0.0.0:9094"]).collect();
        checks.push(container.command(&test, &variables));
    }
    for check in &mut checks {
        eventually("the health check", || match run(check, b"") {
            output if output.status.success() => Ok(()),
            output => Err(format!("{output:?}")),
        });
    }

    // This client cannot resolve the names of the services.
    let bootstrap = network.address(Ipv4Addr::LOCALHOST, 9092).to_string();
    let topic = |line: &str, input: &str| {
        let mut command = Command::new(NODE);
        command.arg("topic").args(line.split(' '));
        success(run(
            command.args(["--bootstrap", &bootstrap]),
            input.as_bytes(),
        ))
    };
    topic("create orders --partitions 6 --replicas 3", "");
    let records: String = (0..60).map(|n| format!("{n}={n}\n")).collect();
    topic("produce orders -K = --timeout 5m", &records);
    assert_eq!(topic("consume orders --until-end", "").lines().count(), 60);
    assert!(dir.path().join("node-3/data/IDENTITY").exists());
}
