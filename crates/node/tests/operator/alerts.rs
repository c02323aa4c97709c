//! Has promtool evaluate the alert rules and the dashboard in `docs/monitoring`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use rivven_harness::http;
use rivven_harness::process::{ProcessCluster, workspace_root};
use serde_json::{Value, json};

use crate::tools::has_tool;

/// How long [`firing`] holds the scraped state, in minutes. It exceeds every rule's delay.
const HELD_MINUTES: u32 = 90;
/// How long a node may take to respond to a scrape.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

/// What Prometheus gets from one node.
#[derive(Debug, Clone)]
pub(crate) struct Scrape {
    /// The value of the label `instance`.
    pub(crate) instance: String,
    /// `None` if the node did not respond.
    pub(crate) text: Option<String>,
}

impl Scrape {
    pub(crate) async fn of(instance: &str, admin: SocketAddr) -> Self {
        let response = tokio::time::timeout(SCRAPE_TIMEOUT, http::get(admin, "/metrics")).await;
        let response = response.ok().and_then(Result::ok);
        Self {
            instance: instance.to_owned(),
            text: response.filter(|r| r.code == 200).map(|r| r.body),
        }
    }
}

/// Scrapes every node. Its name is its `instance`.
pub(crate) async fn scrape(cluster: &ProcessCluster) -> Vec<Scrape> {
    let mut scrapes = Vec::new();
    for node in cluster.nodes() {
        scrapes.push(Scrape::of(&node.name, node.ports.admin).await);
    }
    scrapes
}

/// A firing alert.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Alert {
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    /// The summary, the description and the link.
    pub(crate) text: String,
}

impl Alert {
    /// The code of the finding that the alert is about, or an empty string.
    pub(crate) fn cause(&self) -> &str {
        self.labels.get("cause").map_or("", String::as_str)
    }
}

/// The alerts that fire if the nodes stay as they were scraped. `None` if promtool is missing.
pub(crate) fn firing(scrapes: &[Scrape]) -> Option<Vec<Alert>> {
    if !has_tool("promtool") {
        return None;
    }
    let rules = shipped("alerts.yml");
    let series: Vec<_> = scrapes.iter().flat_map(|s| held(s, &rules)).collect();
    // promtool prints alerts only if a test fails, so the test expects none.
    let expect_none = |name| json!({ "alertname": name, "eval_time": format!("{HELD_MINUTES}m") });
    let expected: Vec<_> = values_of("- alert", &rules).map(expect_none).collect();
    let test = json!({
        "rule_files": [directory().join("alerts.yml")],
        "evaluation_interval": "5m",
        "tests": [{ "interval": "5m", "input_series": series, "alert_rule_test": expected }],
    });
    let (passed, output) = promtool_on(&["test", "rules"], &test);
    let (labels, annotations) = (maps("Labels:{", &output), maps("Annotations:{", &output));
    let alerts = labels.zip(annotations).map(|(labels, notes)| Alert {
        name: labels["alertname"].clone(),
        text: ["summary", "description", "runbook"]
            .map(|key| &*notes[key])
            .join("\n"),
        labels,
    });
    let alerts: Vec<_> = alerts.collect();
    assert_eq!(passed, alerts.is_empty(), "{output}");
    Some(alerts)
}

/// The scraped series that `rules` name, as constant input series of a promtool test.
fn held(scrape: &Scrape, rules: &str) -> Vec<Value> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let up = format!("up {}", u8::from(scrape.text.is_some()));
    let lines = scrape.text.iter().flat_map(|text| text.lines());
    let samples = lines.chain([&*up]).filter(|line| !line.starts_with('#'));
    let samples = samples.filter_map(|line| line.rsplit_once(' '));
    let input = |(series, value): (&str, &str)| {
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let mut value: f64 = value.parse().unwrap();
        // promtool's clock starts at 0.
        if name.ends_with("_time_seconds") || name.ends_with("_timestamp_seconds") {
            value -= now.floor();
        }
        let series = format!(
            "{name}{{job=\"rivven\",instance=\"{}\",{labels}",
            scrape.instance
        );
        let values = format!("{value}x{}", HELD_MINUTES / 5);
        rules
            .contains(name)
            .then(|| json!({ "series": series, "values": values }))
    };
    samples.filter_map(input).collect()
}

/// The sets of the form `a="1", b="2"}` that follow `prefix` on the lines of `output`.
fn maps(prefix: &str, output: &str) -> impl Iterator<Item = BTreeMap<String, String>> {
    let lines = output
        .lines()
        .filter_map(move |line| line.trim().strip_prefix(prefix));
    lines.map(|mut rest| {
        let mut map = BTreeMap::new();
        while let Some((name, quoted)) = rest.split_once('=') {
            let mut values = serde_json::Deserializer::from_str(quoted).into_iter();
            let name = name.trim_start_matches([',', ' ']).to_owned();
            map.insert(name, values.next().unwrap().unwrap());
            rest = &quoted[values.byte_offset()..];
        }
        map
    })
}

/// Runs promtool with `input` on its standard input. Returns whether it succeeded, and its output.
pub(crate) fn promtool(arguments: &[&str], input: &str) -> (bool, String) {
    let mut command = Command::new("promtool");
    command.args(arguments).stdin(Stdio::piped());
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.success(), text)
}

/// Runs promtool on a file with `content`. JSON is YAML.
fn promtool_on(arguments: &[&str], content: &Value) -> (bool, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content.to_string()).unwrap();
    promtool(&[arguments, &[file.path().to_str().unwrap()]].concat(), "")
}

fn directory() -> PathBuf {
    workspace_root().join("docs/monitoring")
}

pub(crate) fn shipped(name: &str) -> String {
    std::fs::read_to_string(directory().join(name)).unwrap()
}

fn values_of<'a>(key: &'a str, yaml: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = yaml.lines();
    lines.filter_map(move |line| line.trim().strip_prefix(key)?.strip_prefix(": "))
}

#[test]
fn the_rules_pass_their_tests_and_each_rule_has_one() {
    let (rules, tests) = (shipped("alerts.yml"), shipped("alerts.test.yml"));
    for name in values_of("- alert", &rules) {
        assert!(
            tests.contains(&format!("alertname=\"{name}\"")),
            "{name} has no test"
        );
    }
    if has_tool("promtool") {
        let tests = directory().join("alerts.test.yml");
        let (passed, output) = promtool(&["test", "rules", tests.to_str().unwrap()], "");
        assert!(passed, "{output}");
    }
}

#[test]
fn every_cause_has_an_alert() {
    let findings = crate::explain::findings();
    let codes = findings
        .iter()
        .map(|finding| finding["finding"].to_string());
    let rules = shipped("alerts.yml");
    let rules = rules.replace("rivven_health_notice", "rivven_health_finding");
    let selectors = rules.split("rivven_health_finding{cause=").skip(1);
    let alerted = selectors.filter_map(|rest| rest.split('}').next());
    let codes: BTreeSet<_> = codes.collect();
    assert_eq!(codes, alerted.map(str::to_owned).collect());
    let explained = values_of("explain", &rules);
    let explained = explained.map(|line| line.strip_prefix("rivven-node explain ").unwrap());
    assert_eq!(codes, explained.map(|code| format!("{code:?}")).collect());
}

#[test]
fn every_alert_links_to_a_heading_of_the_docs() {
    let rules = shipped("alerts.yml");
    let links: Vec<_> = values_of("runbook", &rules).collect();
    assert_eq!(links.len(), values_of("- alert", &rules).count());
    for link in links {
        let (page, anchor) = link.split_once('#').unwrap();
        let page = std::fs::read_to_string(workspace_root().join(page)).unwrap();
        let headings = page.lines().filter(|line| line.starts_with('#'));
        let mut anchors = headings.map(|line| {
            line.trim_start_matches(['#', ' '])
                .to_lowercase()
                .replace(' ', "-")
                .replace('`', "")
        });
        assert!(anchors.any(|found| found == anchor), "{link}");
    }
}

#[test]
fn a_scraped_finding_fires_an_alert_that_names_its_place() {
    let finding = r#"rivven_health_finding{cause="consumer_lag_growing",severity="warning",group="a \"b\", c=d"} 1"#;
    let scrape = |instance: &str, text: Option<&str>| Scrape {
        instance: instance.to_owned(),
        text: text.map(str::to_owned),
    };
    let Some(mut alerts) = firing(&[scrape("a", Some(finding)), scrape("b", None)]) else {
        return;
    };
    alerts.sort_by(|a, b| a.name.cmp(&b.name));
    let [lag, silent] = &alerts[..] else {
        panic!("{alerts:?}");
    };
    assert_eq!(lag.cause(), "consumer_lag_growing");
    assert!(
        lag.text.contains(r#"group a "b", c=d keeps growing"#),
        "{lag:?}"
    );
    assert_eq!(
        (&*silent.name, &*silent.labels["instance"]),
        ("RivvenScrapeFailing", "b")
    );
}

#[test]
fn every_query_of_the_dashboard_parses() {
    let dashboard: Value = serde_json::from_str(&shipped("dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let mut rules = Vec::new();
    for panel in panels.filter(|panel| panel["type"] != "row") {
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"]
                .as_str()
                .unwrap()
                .replace("$__rate_interval", "1m");
            assert!(query.contains("job=\"$job\""), "{query} mixes clusters");
            rules.push(json!({ "record": format!("query:{}", rules.len()), "expr": query }));
        }
    }
    assert!(!rules.is_empty());
    if has_tool("promtool") {
        let file = json!({ "groups": [{ "name": "dashboard", "rules": rules }] });
        let (passed, output) = promtool_on(&["check", "rules"], &file);
        assert!(passed, "{output}");
    }
}
