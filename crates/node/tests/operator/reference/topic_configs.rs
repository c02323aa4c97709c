//! The configs of topics, brokers and groups.

use rivven_cluster::metadata::ConfigKey;

use super::parts::{codes, escaped, split_off, table};

const INTRODUCTION: &str = "# Topic, broker and group configs

These configs are stored in the cluster, and change while it runs. [Topics](../use/topics.md) shows how to set them.
\"Unlimited\" is 9223372036854775807. \"Level\" is the [metadata level](../operate/upgrading.md#metadata-levels) from which
a config can be set. A config that is stored for compatibility is validated and described, so that a configuration copied
from Kafka is accepted.

## Topic configs

A topic's own value takes precedence over the cluster default, and that over the default below. The last column has the
broker config that holds the cluster default, if there is one.

";
/// The title, the introduction and the configs of each further section.
const SECTIONS: [(&str, &str, &[ConfigKey]); 3] = [
    (
        "Broker configs",
        "These can be set for one broker or for all.",
        ConfigKey::BROKER,
    ),
    (
        "Cluster configs",
        "These can be set only for the whole cluster, as can the defaults of topic configs. \
         `group.share.NAME` is the default of the [group config](#group-configs) `share.NAME`.",
        ConfigKey::CLUSTER,
    ),
    (
        "Group configs",
        "These are set for one group, with `rivven-node group config`.",
        ConfigKey::GROUP,
    ),
];

pub(super) fn page() -> String {
    let rows = ConfigKey::TOPIC.iter().map(|key| {
        let [name, meaning, default, values, level] = row(key);
        let cluster_name = codes(key.cluster_name());
        [name, meaning, default, values, level, cluster_name]
    });
    let header = [
        "Key",
        "Meaning",
        "Default",
        "Values",
        "Level",
        "Cluster default",
    ];
    let mut text = INTRODUCTION.to_owned() + &table(header, rows);
    for (title, introduction, keys) in SECTIONS {
        let header = ["Key", "Meaning", "Default", "Values", "Level"];
        text += &format!("## {title}\n\n{introduction}\n\n");
        text += &table(header, keys.iter().map(row));
    }
    text
}

fn row(key: &ConfigKey) -> [String; 5] {
    let unlimited = i64::MAX.to_string();
    let (meaning, described) = split_off(key.documentation(), "Default");
    let default = match key.default_value() {
        None => described.unwrap_or("none").to_owned(),
        Some("") => "empty".to_owned(),
        Some(value) if value == unlimited => "unlimited".to_owned(),
        Some(value) => codes([value]),
    };
    let values = key.accepted_values();
    let values = values.replace(&format!(" to {unlimited}"), "");
    let level = key.level().get().to_string();
    [
        codes([key.name()]),
        escaped(meaning),
        default,
        escaped(&values),
        level,
    ]
}
