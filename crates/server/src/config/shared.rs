//! The settings that must be equal on all nodes, in the form in which the nodes compare them.

use rivven_cluster::types::wire;
use rivven_health::DERIVED;
use serde_json::Value;

use super::Loaded;
use super::effective::{Effective, lookup};
use super::keys::{Key, Kind};

/// Every key of these sections must be equal, except for paths. So a new key needs no entry.
const SECTIONS: [&str; 9] = [
    "access",
    "groups",
    "placement",
    "raft",
    "security",
    "session",
    "swim",
    "topic_defaults",
    "transactions",
];
const KEYS: [&str; 5] = [
    "oauth.allow_no_audience",
    "oauth.audience",
    "oauth.issuer",
    "oauth.principal_claim",
    "replication.min_isr",
];
/// The defaults of these keys depend on the machine's memory.
const LIMITS: [&str; 2] = ["limits.max_group_state_bytes", "limits.max_partitions"];
const SUPER_USERS: &str = "access.super_users";

impl Loaded {
    /// The keys with their effective values. It holds no secret, path or user name.
    pub(crate) fn shared_settings(&self) -> Vec<(String, String)> {
        let effective = Effective::new(self).cluster;
        let shared = Key::all().iter().filter(|key| {
            let section = key.name.split_once('.').map_or("", |(section, _)| section);
            let is_listed = KEYS.contains(&key.name) || LIMITS.contains(&key.name);
            key.kind != Kind::Path && (is_listed || SECTIONS.contains(&section))
        });
        let setting = |key: &Key| {
            let value = match lookup(&effective, key.name) {
                _ if key.name == SUPER_USERS => self.super_users(),
                Value::Null if key.name == "security.gossip_encryption" => "off".to_owned(),
                Value::Null => "not set".to_owned(),
                Value::String(text) => text.clone(),
                value if LIMITS.contains(&key.name) && !self.sources.contains_key(key.name) => {
                    format!("{DERIVED}{value}")
                }
                value => value.to_string(),
            };
            (key.name.to_owned(), value)
        };
        shared.map(setting).collect()
    }

    /// The number and a hash of the super users, of whom the first admin user is one.
    fn super_users(&self) -> String {
        let mut users = self.config.access.super_users.clone();
        let admin = self
            .access
            .admin_user
            .iter()
            .filter(|_| !self.access.control.is_open());
        users.extend(admin.map(|user| format!("User:{}", user.name)));
        users.sort_unstable();
        users.dedup();
        let hash = wire::hash(0, &users) >> 48;
        format!(
            "a list of {} with the admin user (hash {hash:04x})",
            users.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::config::load_text;

    #[test]
    fn shared_settings_have_effective_values_and_nothing_of_the_node_itself() {
        let settings = |rest: &str| {
            let text = format!("cluster: {{ mode: standalone, {rest} }}");
            load_text(&text, Path::new("node.yaml"), None)
                .unwrap()
                .shared_settings()
        };
        let plain = settings("node_id: a, data_dir: a");
        let same = "node_id: b, data_dir: b, rack: r, session: { timeout_ms: 3s }";
        assert_eq!(settings(same), plain);
        assert!(plain.iter().all(|(key, _)| !key.ends_with("_file")));
        let mut other = settings("node_id: a, groups: { offsets_retention_minutes: 5 }");
        other.retain(|setting| !plain.contains(setting));
        let expected = (
            "groups.offsets_retention_minutes".to_owned(),
            "5".to_owned(),
        );
        assert_eq!(other, [expected]);
    }
}
