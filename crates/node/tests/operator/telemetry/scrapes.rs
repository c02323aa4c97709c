//! The metrics and the log of a cluster that serves clients.

use std::collections::BTreeSet;

use kafka_protocol::messages::{DeleteGroupsRequest, DeleteTopicsRequest, GroupId, TopicName};
use rivven_cluster::metrics::MetricKind;
use rivven_harness::Failure;
use rivven_harness::flights::InputRecord;
use rivven_harness::kafka::{KafkaClient, Producer, ProducerOptions, read_all};
use rivven_harness::process::{ClusterOptions, Ports, ProcessCluster, Site};
use rivven_server::metrics_catalogue as catalogue;
use serde_json::Value;

use super::{LIMIT, pass, values};
use crate::alerts::{firing, promtool, scrape};
use crate::tools::has_tool;

/// The released gauges whose suffix promtool reserves for histograms.
const RELEASED_NAMES: [&str; 4] = [
    "rivven_cluster_active_node_count",
    "rivven_cluster_node_count",
    "rivven_cluster_partition_count",
    "rivven_cluster_topic_count",
];

async fn start() -> ProcessCluster {
    let mut options = ClusterOptions::with_long_timeouts();
    let keys = "  log_format: json\n  metrics:\n    max_labelled_series: 2\n";
    options.extra.insert_str(0, keys);
    for filter in ["inof", "", "rivven_isr=info"] {
        let mut site = Site::plain(Ports::free().unwrap());
        site.env.push(("RUST_LOG".into(), filter.into()));
        options.sites.push(site);
    }
    let cluster = ProcessCluster::start(options, LIMIT).await;
    cluster.unwrap_or_else(|failure| panic!("{failure}"))
}

/// Creates a topic, writes `records` of 100 bytes to it, and reads them.
async fn use_topic(client: &KafkaClient, name: &str, records: usize) -> Result<(), Failure> {
    let topic = client.create_topic(name, 1, 3, 2, LIMIT).await?;
    let mut producer = Producer::start(client, &topic, &ProducerOptions::default()).await?;
    let record = InputRecord {
        key: None,
        value: "x".repeat(100),
    };
    for number in 0..records {
        producer.send(number, &record).await?;
    }
    let written = producer.finish().await?.highest_offsets();
    read_all(client, name, &written, LIMIT).await.map(drop)
}

/// Waits until the scrapes of all nodes, joined, satisfy `holds`.
async fn until(cluster: &mut ProcessCluster, what: &str, holds: impl Fn(&str) -> bool) -> String {
    let joined = cluster.until(what, LIMIT, async |cluster| {
        let all: String = scrape(cluster)
            .await
            .into_iter()
            .flat_map(|s| s.text)
            .collect();
        let shown = ["rivven_topic_", "rivven_consumer_", "rivven_health_"];
        let shown = all
            .lines()
            .filter(|line| shown.iter().any(|s| line.starts_with(s)));
        let failure = Failure::new(shown.collect::<Vec<_>>().join("\n"));
        if holds(&all) { Ok(all) } else { Err(failure) }
    });
    joined.await.unwrap_or_else(|failure| panic!("{failure}"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_busy_cluster_has_clean_bounded_metrics_json_logs_and_no_alert() {
    let mut cluster = start().await;
    let first = scrape(&cluster).await.remove(0).text.unwrap();
    let client = KafkaClient::new(cluster.bootstrap());
    for (topic, records) in [("a", 100), ("b", 20), ("c", 3)] {
        pass(&cluster, use_topic(&client, topic, records).await);
        let group = format!("readers \"{topic}\"");
        pass(
            &cluster,
            client.commit_offset(&group, (topic, 0), 1, LIMIT).await,
        );
    }
    let lag = "rivven_consumer_lag_records";
    let all = until(&mut cluster, "one node exports the lag", |all| {
        values(all, lag).eq([99.0, 19.0, 2.0]) && !all.contains("\nrivven_health_finding")
    })
    .await;
    assert!(all.contains(r#"_records{group="readers \"a\"",topic="a"} 99"#));
    let sum = |name: &str, topic: &str| -> f64 {
        values(&all, &format!("rivven_topic_{name}{{topic=\"{topic}\"}}")).sum()
    };
    // A retried batch counts again.
    assert!(sum("produced_records_total", "a") >= 100.0);
    assert!(sum("produced_records_total", "(other)") >= 3.0);
    for name in ["produced_bytes_total", "fetched_bytes_total", "size_bytes"] {
        assert!(
            sum(name, "a") > 10_000.0 && sum(name, "b") > 2_000.0,
            "{name}"
        );
    }
    assert_eq!(values(&all, "rivven_topic_size_bytes").count(), 3);
    assert!(!all.contains("topic=\"c\""));
    assert!(values(&all, "rivven_metrics_folded_series{kind=\"topic\"}").eq([1.0; 3]));
    assert_eq!(
        values(&all, "process_cpu_seconds_total")
            .filter(|s| *s > 0.0)
            .count(),
        3
    );

    let scrapes = scrape(&cluster).await;
    for text in scrapes.iter().flat_map(|scrape| &scrape.text) {
        check_against_the_catalogue(text, &first);
        check_with_promtool(text);
    }
    assert_eq!(firing(&scrapes).unwrap_or_default(), []);

    pass(&cluster, delete(&client, "a", "readers \"b\"").await);
    until(
        &mut cluster,
        "the deleted topic and group have no series",
        |all| {
            !all.contains("topic=\"a\"")
                && values(all, &format!("{lag}{{group=\"readers")).eq([2.0])
        },
    )
    .await;
    cluster
        .nodes()
        .iter()
        .for_each(|node| check_json_log(&node.log()));
}

async fn delete(
    client: &KafkaClient,
    topic: &'static str,
    group: &'static str,
) -> Result<(), Failure> {
    let (_, coordinator) = client.group_coordinator(LIMIT).await?;
    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(group.into())]);
    let deleted = KafkaClient::call(coordinator, &request, 2).await?;
    assert_eq!(deleted.results[0].error_code, 0);
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![TopicName(topic.into())])
        .with_timeout_ms(30_000);
    let deleted = KafkaClient::call(coordinator, &request, 4).await?;
    assert_eq!(deleted.responses[0].error_code, 0);
    Ok(())
}

/// Every series has the catalogue's type and labels. Every counter that is not about a topic was
/// in the `first` scrape, before any client had connected.
fn check_against_the_catalogue(text: &str, first: &str) {
    let samples = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut seen = BTreeSet::new();
    for (series, _) in samples.map(|line| line.rsplit_once(' ').unwrap()) {
        assert!(seen.insert(series), "{series} appears twice");
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let is_of = |family| {
            let suffix = name.strip_prefix(family);
            suffix.is_some_and(|suffix| ["", "_bucket", "_sum", "_count"].contains(&suffix))
        };
        let metric = catalogue().find(|metric| is_of(metric.name()));
        let metric = metric.unwrap_or_else(|| panic!("{series} is not in the catalogue"));
        let labels = labels
            .split("\",")
            .filter_map(|label| Some(label.split_once('=')?.0));
        let labels = labels.filter(|label| !["le", "quantile"].contains(label));
        assert!(
            labels.eq(metric.labels()) || name == "rivven_health_finding",
            "{series}"
        );
        let kind = match metric.kind() {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            _ if metric.name().ends_with("_seconds") => "histogram",
            _ => "summary",
        };
        assert!(
            text.contains(&format!("# TYPE {} {kind}\n", metric.name())),
            "{series}"
        );
        if kind == "counter" && !name.starts_with("rivven_topic_") {
            assert!(
                first.contains(&format!("\n{series} ")),
                "{series} did not start at 0"
            );
        }
    }
}

fn check_with_promtool(text: &str) {
    if has_tool("promtool") {
        let (_, output) = promtool(&["check", "metrics"], text);
        let names = output.lines().filter_map(|line| line.split(' ').next());
        assert_eq!(names.collect::<Vec<_>>(), RELEASED_NAMES, "{output}");
    }
}

/// Every line is JSON, the first is about `RUST_LOG`, and the node logs at info all the same.
fn check_json_log(log: &str) {
    let complete = log
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'));
    let lines: Vec<Value> = complete
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let message = |line: &Value| line["fields"]["message"].as_str().unwrap().to_owned();
    assert!(
        lines[0]["level"] == "WARN" && message(&lines[0]).contains("RUST_LOG"),
        "{log}"
    );
    let started = lines
        .iter()
        .find(|line| message(line) == "started")
        .unwrap();
    assert!(started["fields"]["max_partitions"].is_u64() && started["timestamp"].is_string());
}
