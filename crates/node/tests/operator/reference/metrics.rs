//! The metrics of the catalogue, and the alert rules.

use std::collections::BTreeSet;

use rivven_cluster::metrics::{Metric, MetricKind};
use rivven_server::metrics_catalogue as catalogue;
use serde_json::Value;

use super::parts::{codes, escaped, table};
use crate::alerts::shipped;

const INTRODUCTION: &str = "# Metrics and alerts

[Monitoring](../operate/monitoring.md) shows how to scrape the nodes. Counters exist at 0 from the start, for each known
combination of labels. Gauges and histograms appear when their component first reports. Histograms have buckets from
100 us to 10 s.

";
/// A list of more label values than this is written only once in a section.
const MAX_REPEATED_VALUES: usize = 8;

struct Section {
    title: &'static str,
    /// What the names of its metrics begin with, after `rivven_`. The first section that fits applies.
    prefixes: &'static str,
    /// What holds for several of its metrics.
    note: &'static str,
}

const fn section(title: &'static str, prefixes: &'static str, note: &'static str) -> Section {
    Section {
        title,
        prefixes,
        note,
    }
}

const SECTIONS: [Section; 11] = [
    section(
        "Topics and consumer lag",
        "topic_ consumer_ share_group_ metrics_",
        "Bytes are counted after the producer's compression. The series of a deleted topic or group \
         disappear. A series that only the controller exports is absent while there is no controller.",
    ),
    section(
        "Cluster and broker",
        "build_ health_ cluster_ partition unclean_ controller_ broker_ disk_ placement_ balancer_ mirror_ bucket_ peer_ cpu_",
        "`promtool check metrics` objects to the four gauges that end in `_count`. They keep their \
         names, because releases have them.",
    ),
    section(
        "Raft",
        "raft_",
        "`group` is `0` for the metadata, and `1` for consumer groups, share groups, offsets and \
         transactions.",
    ),
    section("Replication", "isr_", ""),
    section("Consumer groups", "groups_", ""),
    section(
        "Transactions",
        "transactions_",
        "The coordinator exports these. The leaders' series are under [replication](#replication).",
    ),
    section("Share groups", "share_", ""),
    section("SWIM", "swim_", ""),
    section(
        "Transport",
        "transport_ quic_ tls_cert_ tls_reloads_ secret_",
        "`lane` is the [traffic class](../internals/protocols/transport.md#lanes). `kind` is the name \
         of the request, or `user_000` to `user_255` for an application's own requests.",
    ),
    section(
        "Kafka port",
        "kafka_ oauth_ authorization_ client_tls_ tls_refused_",
        "",
    ),
    section(
        "Process",
        "process_ audit_ log_",
        "The `process_` series exist only on Linux.",
    ),
];

pub(super) fn page() -> String {
    let mut text = INTRODUCTION.to_owned();
    for section in &SECTIONS {
        let is_here = |metric: &&Metric| title_of(metric) == section.title;
        let mut metrics: Vec<_> = catalogue().filter(is_here).collect();
        metrics.sort_by_key(|metric| metric.name());
        text += &format!("## {}\n\n", section.title);
        if !section.note.is_empty() {
            text += &format!("{}\n\n", section.note);
        }
        let mut written = BTreeSet::new();
        let rows = metrics.into_iter().map(|metric| row(metric, &mut written));
        text += &table(["Metric", "Type", "Meaning", "Labels"], rows);
    }
    text + &alerts()
}

fn title_of(metric: &Metric) -> &'static str {
    let name = metric.name().trim_start_matches("rivven_");
    let fits = |section: &&Section| section.prefixes.split(' ').any(|p| name.starts_with(p));
    let found = SECTIONS.iter().find(fits);
    found
        .unwrap_or_else(|| panic!("add a prefix of {name} to a section"))
        .title
}

/// `written` holds the long lists of label values that earlier rows have shown.
fn row(metric: &Metric, written: &mut BTreeSet<Vec<&'static str>>) -> [String; 4] {
    let kind = match metric.kind() {
        MetricKind::Counter => "counter",
        MetricKind::Histogram if metric.name().ends_with("_seconds") => "histogram",
        MetricKind::Histogram => "summary",
        _ => "gauge",
    };
    let labels = metric
        .labels()
        .map(|label| match metric.label_values(label) {
            values if values.is_empty() => codes([label]),
            values if values.len() > MAX_REPEATED_VALUES && !written.insert(values.clone()) => {
                format!("`{label}`: as above")
            }
            values => format!("`{label}`: {}", values.join(", ")),
        });
    let labels = labels.collect::<Vec<_>>().join("; ");
    let help = escaped(metric.help()).replace("__consumer_offsets", "`__consumer_offsets`");
    [codes([metric.name()]), kind.to_owned(), help, labels]
}

fn alerts() -> String {
    let file: Value = serde_saphyr::from_str(&shipped("alerts.yml")).unwrap();
    let groups = file["groups"].as_array().unwrap().iter();
    let rules = groups.flat_map(|group| group["rules"].as_array().unwrap());
    let rows = rules.map(|rule| {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let [summary, description, runbook] =
            ["summary", "description", "runbook"].map(|key| text(&rule["annotations"][key]));
        let advice = match runbook.strip_prefix("docs/reference/findings.md#") {
            Some(finding) => format!("See [`{finding}`](findings.md#{finding})."),
            None => description,
        };
        [
            codes(rule["alert"].as_str()),
            rule["for"].as_str().unwrap_or("at once").to_owned(),
            text(&rule["labels"]["severity"]),
            without_templates(&format!("{summary}. {advice}")),
        ]
    });
    let table = table(["Alert", "After", "Severity", "Meaning"], rows);
    format!("## Alerts\n\n[`alerts.yml`](../monitoring/alerts.yml) has these rules.\n\n{table}")
}

/// Replaces each template such as `{{ $labels.node }}` with the label's name in capitals.
fn without_templates(text: &str) -> String {
    let parts = text
        .split("{{ $labels.")
        .map(|part| match part.split_once(" }}") {
            Some((label, rest)) => label.to_uppercase() + rest,
            None => part.to_owned(),
        });
    parts.collect()
}
