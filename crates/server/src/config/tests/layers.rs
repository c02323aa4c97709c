//! Flags, variables and the file together, and the effective configuration.

use std::collections::BTreeSet;

use rivven_coordinator::settings::{LogFormatKind, SecuritySettings};
use serde_json::{Value, json};

use super::super::effective::lookup;
use super::super::keys::{Key, Kind};
use super::*;

const SECRET: &str = "pa$$word ${HOME} of 16 bytes";

#[test]
fn the_table_has_every_key_of_the_schema() {
    // The derived `Deserialize` lists all fields when it meets an unknown one.
    let fields = |section: Value| -> Vec<String> {
        let error = serde_json::from_value::<ClusterConfig>(section)
            .unwrap_err()
            .to_string();
        let (_, expected) = error.split_once("expected").unwrap();
        expected
            .split('`')
            .skip(1)
            .step_by(2)
            .map(str::to_owned)
            .collect()
    };
    let mut full = ClusterConfig::default();
    full.security = Some(SecuritySettings::insecure_dev());
    full.preset = Some(Default::default());
    full.log_format = Some(LogFormatKind::Text);
    full.metrics.max_labelled_series = Some(1);
    full.lifecycle.stop_wait_secs = Some(1);
    full.tls.key_file = Some("key".into());
    full.access.admin_user_file = Some("user".into());
    full.admin.login = Some(true);
    full.audit.max_bytes = Some(0);
    full.bucket.retry_window_secs = Some(0);
    full.oauth.allow_http = Some(true);
    full.transactions.max_timeout_ms = Some(1);
    let full = serde_json::to_value(full).unwrap();
    let mut schema = BTreeSet::new();
    for name in fields(json!({ "?": 0 })) {
        if full[&name].is_object() {
            let keys = fields(json!({ &name: { "?": 0 } }));
            schema.extend(keys.iter().map(|key| format!("{name}.{key}")));
        } else {
            schema.insert(name);
        }
    }
    assert_eq!(
        schema,
        Key::all().iter().map(|key| key.name.to_owned()).collect()
    );
    let of_listener: BTreeSet<_> = fields(json!({ "listeners": [{ "?": 0 }] }))
        .into_iter()
        .collect();
    assert_eq!(
        of_listener,
        listener_list::FIELDS
            .map(|(name, _)| name.to_owned())
            .into()
    );
    let variables: BTreeSet<String> = Key::all().iter().map(Key::variable).collect();
    assert_eq!(variables.len(), Key::all().len());
}

#[test]
fn a_preset_changes_defaults_and_is_named_as_their_source() {
    let shown = |more: &str| {
        let text = format!("cluster: {{ node_id: a, mode: standalone, {more} }}");
        Effective::new(&layered(&text, &[], &[]).unwrap())
    };
    for name in ["wan", "large"] {
        let (lan, other) = (shown("preset: lan"), shown(&format!("preset: {name}")));
        for key in Key::all().iter().filter(|key| key.name != "preset") {
            let differs = lookup(&lan.cluster, key.name) != lookup(&other.cluster, key.name);
            let is_named = other.sources[key.name] == format!("preset {name}");
            assert_eq!(differs, is_named, "{name}: {}", key.name);
        }
    }
    let mixed = shown("preset: wan, raft: { election_timeout_max_ms: 5000 }");
    assert_eq!(mixed.cluster["raft"]["election_timeout_min_ms"], 1000);
    assert_eq!(mixed.cluster["raft"]["election_timeout_max_ms"], 5000);
    assert_eq!(mixed.cluster["session"]["timeout_ms"], 10_000);
    assert!(error_text("cluster: { node_id: a, preset: far }").contains("wan"));
}

#[test]
fn for_every_key_a_flag_beats_a_variable_which_beats_the_file() {
    for key in Key::all() {
        let [low, middle, high] = match key.kind {
            Kind::Switch => ["true", "false", "true"],
            Kind::Choice(names) => [names[0], names[1], names[0]],
            Kind::Members => ["a=a:1", "b=b:1,c=c:1", "d=d:1"],
            Kind::Listeners => ["[]", "{name: b, addr: 'b:1', protocol: ssl}", "[]"],
            _ => ["1", "2", "3"],
        };
        let file = match key.name.split_once('.') {
            Some((section, leaf)) => format!("cluster:\n  {section}:\n    {leaf}: {low}\n"),
            None => format!("cluster:\n\n  {}: {low}\n", key.name),
        };
        let mut input = Input {
            file: Some(("f".into(), file)),
            has_overrides: true,
            ..Input::default()
        };
        let expect = |input: &Input, text: &str, source: String| {
            let layers = Layers::read(input).unwrap();
            let setting = &layers.settings[key.name];
            assert_eq!(setting.value, value::parse(key.kind, text).unwrap());
            assert_eq!(layers.describe(&setting.source), source);
        };
        expect(&input, low, "f:3".to_owned());
        input.environment = [(key.variable(), middle)].into_iter().collect();
        expect(&input, middle, key.variable());
        input.flags.insert(key.name, high.to_owned());
        expect(&input, high, format!("--{}", key.flag()));
    }
}

#[test]
fn every_number_and_switch_reaches_the_options() {
    let base = [
        ("node_id", "a"),
        ("seeds", "b"),
        ("security.mode", "insecure_dev"),
    ];
    let defaults = Effective::new(&layered("", &[], &base).unwrap());
    for key in Key::all() {
        let changed = match (key.kind, lookup(&defaults.cluster, key.name)) {
            (_, Value::Bool(default)) => json!(!default),
            // Its default is its upper limit.
            _ if key.name == "replication.fetch_partition_max_bytes" => json!(4096),
            (_, Value::Number(default)) => json!(default.as_u64().unwrap() + 2),
            (Kind::Bytes, Value::Null) => json!(1 << 30),
            (Kind::Count, Value::Null) => json!(100),
            _ => continue,
        };
        let loaded = layered("", &[(&key.variable(), &changed.to_string())], &base).unwrap();
        let found = Effective::new(&loaded);
        assert_eq!(lookup(&found.cluster, key.name), &changed, "{}", key.name);
    }
}

#[test]
fn the_documented_configuration_needs_only_a_secret() {
    let text = layered(DOCUMENTED, &[], &[]).unwrap_err();
    assert!(
        text.starts_with("/etc/rivven/node.yaml: cluster.security is missing"),
        "{text}"
    );
    assert!(text.contains("RIVVEN_SECRET"), "{text}");
    let loaded = layered(DOCUMENTED, &[("RIVVEN_SECRET", SECRET)], &[]).unwrap();
    let node = &loaded.resolved.coordinator.node;
    for (address, port) in [(&node.client_addr, 9092), (&node.cluster_addr, 9093)] {
        assert!(!address.is_unspecified() && address.port() == port);
        assert!(notices(&loaded).contains(&format!("advertises {address}")));
    }
    let members = [("initial_members", "node-1=one,node-2=two")];
    let loaded = layered(DOCUMENTED, &[("RIVVEN_SECRET", SECRET)], &members).unwrap();
    assert_eq!(
        loaded.resolved.coordinator.node.cluster_addr.to_string(),
        "one:9093"
    );
}

#[test]
fn a_secret_variable_replaces_the_file_but_never_the_mode() {
    let file =
        |security: &str| format!("cluster: {{ node_id: a, seeds: [b], security: {security} }}");
    let secret = ("RIVVEN_SECRET", SECRET);
    let shared = file("{ mode: shared_secret, secret_file: absent }");
    assert!(
        layered(&shared, &[secret], &[])
            .unwrap()
            .resolved
            .secrets
            .is_none()
    );
    layered(
        &shared,
        &[
            secret,
            ("RIVVEN_PREVIOUS_SECRET", "another secret of 16 bytes"),
        ],
        &[],
    )
    .unwrap();
    for (text, variables, flags, part) in [
        (
            file("{ mode: insecure_dev }"),
            &[secret][..],
            &[][..],
            "RIVVEN_SECRET: mode: insecure_dev",
        ),
        (
            shared.clone(),
            &[("RIVVEN_SECRET", "tiny")],
            &[],
            "RIVVEN_SECRET: ",
        ),
        (
            shared.clone(),
            &[secret, ("RIVVEN_SECURITY_SECRET_FILE", "f")],
            &[],
            "only one",
        ),
        (
            shared.clone(),
            &[secret],
            &[("security.secret_file", "absent")],
            "--security-secret-file: cannot read",
        ),
        (
            shared,
            &[secret],
            &[("security.previous_secret_file", "f")],
            "both be in files",
        ),
        (
            file(&format!("{{ secret: '{SECRET}' }}")),
            &[],
            &[],
            "or in RIVVEN_SECRET",
        ),
        (
            file("{ secret_file: '${RIVVEN_SECRET}' }"),
            &[("RIVVEN_SECRET", "")],
            &[],
            "holds a secret",
        ),
    ] {
        let error = layered(&text, variables, flags).unwrap_err();
        assert!(
            error.contains(part) && !error.contains("word") && !error.contains("tiny"),
            "{error}"
        );
    }
}

#[test]
fn one_error_names_every_problem_and_its_source() {
    let text = "cluster:\n  node_id: a\n  mode: standalone\n  client_address: a:1\n  raft:\n    \
                voters: 2\n    snapshot_threshold: 1\n  swim: { ping_interval_ms: soon, ping_timeout_ms: 200 }\n";
    let variables = [
        ("RIVVEN_REPLICATION_MIN_ISR", "0"),
        ("RIVVEN_DATA_DRI", "d"),
    ];
    let error = layered(text, &variables, &[("topic_defaults.partitions", "1e10")]).unwrap_err();
    for part in [
        "6 problems",
        "line 4, column 3: cluster.client_address: unknown key; did you mean client_addr?",
        "node.yaml:6:13: cluster.raft.voters",
        "node.yaml:7:25: cluster.raft.snapshot_threshold",
        "cluster.swim.ping_interval_ms: \"soon\"",
        "RIVVEN_REPLICATION_MIN_ISR: 0 is not within",
        "--topic-defaults-partitions: 10000000000 is too large",
        "did you mean RIVVEN_DATA_DIR?",
    ] {
        assert!(error.contains(part), "{part} is not in {error}");
    }
    let error = layered("", &[], &[("mode", "standalone")]).unwrap_err();
    assert!(
        error.ends_with("use --node-id or RIVVEN_NODE_ID"),
        "{error}"
    );
    let error = layered("cluster: { node_id: a, mode: alone }", &[], &[]).unwrap_err();
    assert_eq!(
        error.lines().count(),
        1,
        "no consequences are listed: {error}"
    );
}

#[test]
fn only_misspelt_variables_get_a_warning() {
    let flags = [("node_id", "a"), ("mode", "standalone")];
    let unrelated = [
        ("RIVVEN_NODE", "/bin/rivven-node"),
        ("RIVVEN_PYTHON", "python3"),
        ("RIVVEN_ADMIN", "a:1"),
        ("RIVVEN_PORT", "tcp://192.0.2.1:9092"),
        ("RIVVEN_ADMIN_PORT", "tcp://192.0.2.1:9094"),
        ("RIVVEN_PORT_9092_TCP_ADDR", "192.0.2.1"),
        ("RIVVEN_SERVICE_HOST", "192.0.2.1"),
        ("RIVVEN_RACK", ""),
    ];
    assert_eq!(notices(&layered("", &unrelated, &flags).unwrap()), "");
    for (name, meant) in [
        ("RIVVEN_SEED", "RIVVEN_SEEDS"),
        ("RIVVEN_MIN_ISR", "RIVVEN_REPLICATION_MIN_ISR"),
        ("RIVVEN_RAFT__VOTERS", "RIVVEN_RAFT_VOTERS"),
        ("RIVVEN_SECURITY_SECRET", "RIVVEN_SECRET"),
        ("rivven_rack", "RIVVEN_RACK"),
    ] {
        let text = notices(&layered("", &[(name, "1")], &flags).unwrap());
        assert!(
            text.contains(&format!("did you mean {meant}?")),
            "{name}: {text}"
        );
    }
}

#[test]
fn the_effective_configuration_hides_secrets_and_loads_again() {
    let variables = [("RIVVEN_SECRET", SECRET), ("RIVVEN_RACK", "no")];
    let flags = [
        ("data_dir", "/a \"b\" #${c}"),
        ("initial_members", "node-1=a:1,007=[::1]:2"),
    ];
    let mut loaded = layered(DOCUMENTED, &variables, &flags).unwrap();
    let first = Effective::new(&loaded);
    let yaml = first.yaml();
    assert!(!format!("{yaml} {} {loaded:?}", json!(first)).contains("word"));
    for (key, source) in [
        ("node_id", "/etc/rivven/node.yaml:3"),
        ("rack", "RIVVEN_RACK"),
        ("data_dir", "--data-dir"),
        ("raft.voters", "default"),
        ("replication.journal_bytes", "default"),
        ("security.gossip_encryption", "default"),
        ("admin_addr", "not set"),
        (
            "security.secret_file",
            "the secret is in RIVVEN_SECRET (hidden)",
        ),
    ] {
        assert_eq!(first.sources[key], source);
    }
    let again = layered(&yaml, &variables[..1], &[]).unwrap();
    assert_eq!(Effective::new(&again).cluster, first.cluster);
    // `None` stands for this default.
    loaded.resolved.coordinator.log_journal_bytes = Some(32 << 20);
    assert_eq!(
        format!("{:?}", (again.resolved, again.kafka)),
        format!("{:?}", (loaded.resolved, loaded.kafka))
    );
}
