//! Validates a configuration without starting a node.

use std::path::Path;

use rivven_node::config;

const YAML: &str = "
cluster:
  node_id: node-1
  mode: standalone
  data_dir: data
";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = Path::new("/etc/rivven/node.yaml");
    let options = config::parse(YAML, path)?;
    assert_eq!(options.coordinator.data_dir, Path::new("/etc/rivven/data"));
    println!("Kafka clients connect to {}", options.client_listen);

    let invalid = format!("{YAML}  raft: {{ voters: 2 }}");
    let error = config::parse(&invalid, path).err().ok_or("accepted")?;
    assert!(error.to_string().contains(":6:19: cluster.raft.voters"));
    println!("rejected as expected: {error}");
    Ok(())
}
