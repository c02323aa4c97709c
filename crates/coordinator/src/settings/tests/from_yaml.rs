use std::path::Path;
use std::time::Duration;

use crate::settings::*;
use crate::{ClusterCoordinator, MetadataCommand};

/// The documented configuration, exactly as published.
const DOCUMENTED: &str = r#"cluster:
  node_id: "node-1"
  mode: cluster  # or "standalone"
  rack: "rack-1"
  
  client_addr: "0.0.0.0:9092"
  cluster_addr: "0.0.0.0:9093"
  
  seeds:
    - "node-2:9093"
    - "node-3:9093"
  
  swim:
    ping_interval_ms: 100
    ping_timeout_ms: 50
    indirect_probes: 3
    suspicion_multiplier: 3
    
  raft:
    heartbeat_interval_ms: 50
    election_timeout_min_ms: 150
    election_timeout_max_ms: 300
    snapshot_threshold: 10000
    
  replication:
    min_isr: 2
    replica_lag_max_messages: 1000
    replica_lag_max_time_secs: 10
    fetch_interval_ms: 50
    
  topic_defaults:
    partitions: 6
    replication_factor: 3
"#;

#[test]
fn the_documented_yaml_loads_and_one_error_names_all_that_is_missing() {
    let mut config = ClusterConfig::from_yaml(DOCUMENTED).unwrap();
    assert_eq!(config.raft.snapshot_threshold, Some(10_000));
    let text = config.validate().unwrap_err().to_string();
    for part in [
        "2 problems",
        "cluster.advertised_cluster_addr is missing",
        "cluster.security is missing",
        ".secret(..)",
    ] {
        assert!(text.contains(part), "{text}");
    }
    config.advertised_cluster_addr = Some("node-1:9093".into());
    let secret = Some(b"sixteen bytes!!!".as_slice());
    let resolved = config.resolve(Host::Embedded { secret }, None).unwrap();
    let options = resolved.coordinator;
    assert_eq!(options.node.client_addr.to_string(), "node-1:9092");
    assert_eq!(options.members.len(), 2);
    assert_eq!(options.data_dir, Path::new("/var/lib/rivven"));

    config.security = Some(SecuritySettings::insecure_dev());
    let both = config.resolve(Host::Embedded { secret }, None).unwrap_err();
    assert!(both.to_string().contains("only one of them"), "{both}");
}

#[test]
fn an_error_has_a_line_only_if_the_value_came_from_the_text() {
    let error = ClusterConfig::from_yaml(&DOCUMENTED.replace("min_isr: 2", "min_isr: 0"));
    assert_eq!(
        error.unwrap_err().to_string(),
        "line 26, column 14: cluster.replication.min_isr: 0 is not within 1..=15"
    );
    let text = "cluster:\n  node_id: a\n  security: { mode: insecure_dev }\n  seeds:\n    - b:x\n    - c:1\n";
    let mut config = ClusterConfig::from_yaml_at(text, "a.yaml").unwrap();
    let text = config.validate().unwrap_err().to_string();
    assert!(text.starts_with("a.yaml:5:7: cluster.seeds: "), "{text}");
    config.seeds = vec!["d:x".into()];
    let text = config.validate().unwrap_err().to_string();
    assert!(text.starts_with("cluster.seeds: "), "{text}");
}

#[test]
fn serde_takes_the_section_or_the_whole_file_and_writes_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("key"), "correct horse battery staple").unwrap();
    let rest =
        "  advertised_cluster_addr: a:1\n  security: { mode: shared_secret, secret_file: key }\n";
    let path = dir.path().join("node.yaml");
    std::fs::write(&path, format!("{DOCUMENTED}{rest}")).unwrap();
    let config = ClusterConfig::load(&path).unwrap();
    config.validate().unwrap();
    let section = serde_json::to_string(&config).unwrap();
    assert!(!format!("{section} {config:?}").contains("horse"));
    for json in [section.clone(), format!(r#"{{"cluster": {section}}}"#)] {
        let copy: ClusterConfig = serde_json::from_str(&json).unwrap();
        copy.validate().unwrap();
        assert_eq!(serde_json::to_string(&copy).unwrap(), section);
    }
    let direct: ClusterConfig = serde_saphyr::from_str(DOCUMENTED).unwrap();
    assert_eq!(direct.seeds, config.seeds);
    let misspelt = serde_json::from_str::<ClusterConfig>(r#"{"nodeid": "a"}"#);
    assert!(misspelt.unwrap_err().to_string().contains("nodeid"));
}

#[test]
fn ordinary_spellings_are_accepted() {
    let text = "\u{feff}---\ncluster:\n  node_id: 12e4567\n  mode: Cluster\n  transport: TCP\n  swim:\n  \
                  # none\n  initial_members:\n  seeds: 'b, c:1,[::1]'\n  \
                security: { mode: Insecure-Dev }\n  placement: { strategy: Balanced }\n---\n";
    let config = ClusterConfig::from_yaml(text).unwrap();
    let resolved = config.resolve(Host::Embedded { secret: None }, None);
    let options = resolved.unwrap().coordinator;
    assert_eq!(options.node.name.as_str(), "12e4567");
    let seeds = options.members.iter().map(|m| m.address.to_string());
    assert_eq!(seeds.collect::<Vec<_>>(), ["b:9093", "c:1", "[::1]:9093"]);
}

#[test]
fn numbers_may_be_quoted_and_names_may_look_like_large_numbers() {
    let load = |partitions: &str, auto_create: &str| {
        let text = format!(
            "cluster:\n  node_id: 20270108084307123456\n  \
             topic_defaults: {{ partitions: {partitions}, auto_create: {auto_create} }}\n"
        );
        serde_json::to_value(ClusterConfig::from_yaml(&text).unwrap()).unwrap()
    };
    let plain = load("7", "true");
    assert_eq!(plain["node_id"], "20270108084307123456");
    assert_eq!(plain["topic_defaults"]["partitions"], 7);
    assert_eq!(load("'7'", "\"true\""), plain);
}

#[test]
fn mistakes_are_explained_in_terms_of_the_file() {
    for (rest, part) in [
        ("  node_id: b\n", "line 3, column 3: node_id is set twice"),
        ("  client_addr: [::1]:9092\n", "put it in quotes"),
        ("---\ncluster: { node_id: b }\n", "second YAML document"),
        (
            "  raft: { heartbeat_interval_ms: 50ms }\n",
            "cluster.raft.heartbeat_interval_ms: expected a whole number",
        ),
        (
            "  raft: { voters: 2 }\n  rack: a b\n  swim: { indirect_probes: 1_7 }\n",
            "3 problems",
        ),
        ("  swim: { indirect_probes: 1_7 }\n", "line 3, column 28"),
    ] {
        let error = ClusterConfig::from_yaml(&format!("cluster:\n  node_id: a\n{rest}"));
        let text = error.unwrap_err().to_string();
        assert!(text.contains(part), "{text}");
    }
}

#[tokio::test]
async fn three_nodes_start_from_the_documented_yaml() {
    const DEADLINE: Duration = Duration::from_secs(60);
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a secret for this test\n").unwrap();
    let addresses = [17510, 17511, 17512].map(|port| format!("127.0.0.1:{port}"));
    let mut nodes = Vec::new();
    for (n, address) in addresses.iter().enumerate() {
        let mut config = ClusterConfig::from_yaml(DOCUMENTED).unwrap();
        config.node_id = format!("node-{n}");
        config.data_dir = Some(dir.path().join(&config.node_id));
        config.cluster_addr = Some(address.clone());
        config.seeds = addresses.to_vec();
        config.security = Some(SecuritySettings::shared_secret(&secret));
        // Spawning checks that the futures are `Send`.
        let started = tokio::spawn(ClusterCoordinator::from_config(config));
        nodes.push(started.await.unwrap().unwrap());
    }
    for node in nodes.clone() {
        let ready = tokio::spawn(async move { node.ready(DEADLINE).await.map(|()| node) });
        let node = ready.await.unwrap().unwrap();
        assert_eq!(node.health().healthy_nodes, 3);
        // Two of the three nodes forward the command.
        let stop = rivven_metadata::PlacementCommand::SetRebalancing { rebalancing: false };
        node.propose(MetadataCommand::Place(stop), DEADLINE)
            .await
            .unwrap();
    }
    futures_util::future::join_all(nodes.iter().map(ClusterCoordinator::abandon)).await;
}

#[test]
fn an_embedded_node_refuses_the_protection_that_it_would_not_give() {
    let load = |keys: &str| {
        let text = format!("cluster: {{ node_id: a, mode: standalone, {keys} }}");
        ClusterConfig::from_yaml(&text).unwrap()
    };
    let listeners = "listeners: [{ name: x, addr: '127.0.0.1:1', protocol: SASL_SSL }]";
    for (keys, named) in [
        (listeners, "cluster.listeners"),
        ("access: { acls: enforce }", "cluster.access.acls"),
        (
            "access: { admin_user_file: f }",
            "cluster.access.admin_user_file",
        ),
    ] {
        let error = load(keys).validate().unwrap_err().to_string();
        assert!(
            error.contains(&format!("{named}: only rivven-node")),
            "{error}"
        );
    }
    let mut config = load(listeners);
    assert_eq!(
        config.listeners.remove(0).protocol,
        ListenerProtocol::SaslSsl
    );
    config.validate().unwrap();
}

#[test]
fn gossip_encryption_needs_a_secret() {
    let validate = |value: &str| {
        let security = format!("{{ mode: insecure_dev, gossip_encryption: {value} }}");
        let text = format!("cluster: {{ node_id: a, seeds: [b], security: {security} }}");
        ClusterConfig::from_yaml(&text).unwrap().validate()
    };
    validate("off").unwrap();
    let error = validate("required").unwrap_err().to_string();
    assert!(
        error.contains("cluster.security.gossip_encryption"),
        "{error}"
    );
}

#[test]
fn the_cleaner_has_a_share_of_the_memory_unless_its_limits_are_given() {
    let limits = |given: &str| {
        let text =
            format!("cluster: {{ node_id: a, mode: standalone, replication: {{ {given} }} }}");
        let resolved = ClusterConfig::from_yaml(&text)?
            .resolve(Host::Embedded { secret: None }, Some(512 << 20));
        let cleaner = resolved?.state_limits.cleaner();
        Ok::<_, ConfigError>((cleaner.key_map_bytes, cleaner.bytes_per_second))
    };
    assert_eq!(limits("").unwrap(), (64 << 20, 64 << 20));
    let [memory, rate] = [
        "cleaner_dedupe_buffer_bytes",
        "cleaner_io_max_bytes_per_second",
    ];
    assert_eq!(
        limits(&format!("{memory}: 2048, {rate}: 4096")).unwrap(),
        (2_048, 4_096)
    );
    for key in [memory, rate] {
        let refused = limits(&format!("{key}: 1023")).unwrap_err();
        assert!(refused.to_string().contains(key), "{refused}");
    }
}
