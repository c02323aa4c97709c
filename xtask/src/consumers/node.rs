//! Installs `rivven-node`, starts it, and produces and consumes a record with kcat.

use std::path::Path;
use std::process::Command as Process;
use std::time::Duration;

use super::origin::Origin;
use super::outside_cargo;
use super::running::{Running, free_addresses};
use crate::process::run as run_process;
use crate::{Failure, files};

const TIMEOUT: Duration = Duration::from_secs(90);
const RECORD: &str = "a record";

pub(super) fn install_and_use(
    origin: &Origin,
    folder: &Path,
    target: &Path,
) -> Result<(), Failure> {
    let [client, cluster, admin] = free_addresses()?;
    let config = format!(
        "cluster:
  node_id: node-1
  mode: standalone
  data_dir: data
  client_addr: {client}
  cluster_addr: {cluster}
  admin_addr: {admin}
  security: {{ mode: shared_secret, secret_file: secret }}
  replication: {{ min_isr: 1 }}
  topic_defaults: {{ partitions: 1, replication_factor: 1, auto_create: true }}
"
    );
    files::write(&folder.join("node.yaml"), &config)?;
    files::write(&folder.join("secret"), "a secret for one short test only")?;

    let mut install = outside_cargo(folder, target);
    install.args(["install", "--quiet", "--debug", "--root", "."]);
    origin.locate_node(&mut install)?;
    if !run_process(&mut install)? {
        return Err(Failure::new("cargo install failed"));
    }

    let mut node = Process::new(folder.join("bin/rivven-node"));
    node.current_dir(folder).env("RUST_LOG", "warn");
    let _node = Running::start(node.args(["--config", "node.yaml"]))?;
    let kcat = |arguments: &[&str]| {
        let mut kcat = Process::new("kcat");
        // -E: keep trying while the node starts.
        Running::start(
            kcat.args(["-b", &client, "-t", "greetings", "-E", "-q"])
                .args(arguments),
        )
    };
    let mut producer = kcat(&["-P"])?;
    producer.send(RECORD)?;
    producer.succeeds(TIMEOUT)?;
    let consumed = kcat(&["-C", "-o", "beginning", "-e"])?.succeeds(TIMEOUT)?;
    if consumed == [RECORD] {
        Ok(())
    } else {
        Err(Failure::new(format!(
            "produced {RECORD:?}, but consumed {consumed:?}"
        )))
    }
}
