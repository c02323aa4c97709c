//! `setup --add-node`: writes the directory of a further node, modelled on an existing one.
//!
//! It copies the secrets, because the cluster would take a new `admin.credentials` for a new password.

use std::path::{Path, PathBuf};

use rivven_cluster::transport::{CertificateAuthority, CertificateIdentity};
use rivven_cluster::types::RackId;
use rivven_coordinator::ClusterMode;
use rivven_coordinator::settings::{YamlNode, YamlValue};
use rivven_server::config;

use super::files::{CA_DIR, CREDENTIALS, NODE_YAML, PREVIOUS_GOSSIP, Plan};
use super::hosts::{self, Node};
use crate::certs::{CA, CA_KEY, CRL, GOSSIP, NewFile};

/// The keys of a configuration that describe one node. All others are copied.
const OWN_KEYS: [&str; 13] = [
    "node_id",
    "mode",
    "rack",
    "weight",
    "data_dir",
    "cluster_addr",
    "advertised_cluster_addr",
    "admin_addr",
    "client_addr",
    "advertised_client_addr",
    "listeners",
    "seeds",
    "initial_members",
];

/// The node to add.
pub(super) struct Wanted<'a> {
    /// `HOST` or `NAME=HOST`.
    pub(super) node: &'a str,
    pub(super) rack: Option<&'a RackId>,
    pub(super) port: Option<u16>,
    pub(super) ports: &'a [u16],
    pub(super) days: u32,
}

/// The files of a further node.
pub(super) struct Addition {
    pub(super) node: Node,
    /// The name of the node whose settings and secrets it gets.
    pub(super) model: String,
    pub(super) files: Vec<NewFile>,
    /// What the operator must still do.
    pub(super) notes: Vec<String>,
}

/// A node whose directory is in the root.
struct Existing {
    dir: PathBuf,
    node: Node,
    has_rack: bool,
}

/// Makes the contents of all files, so that bad options leave nothing behind.
pub(super) fn prepare(root: &Path, wanted: &Wanted<'_>) -> Result<Addition, String> {
    let existing = existing(root)?;
    let model = existing.first().ok_or_else(|| {
        let root = root.display();
        format!("{root} has no directory of a node; it must be the --out of an earlier setup")
    })?;
    let (dir, model) = (&model.dir, model.node.name.to_string());
    if wanted.rack.is_none() && existing.iter().any(|node| node.has_rack) {
        return Err("the other nodes have racks, so name this one's with --rack".to_owned());
    }
    let mut nodes: Vec<Node> = existing.iter().map(|other| other.node.clone()).collect();
    let node = hosts::further(&nodes, wanted.node, wanted.port, wanted.ports)?;
    let (name, target) = (&node.name, root.join(node.name.as_str()));
    if target.exists() {
        return Err(format!(
            "{} exists, and setup overwrites nothing",
            target.display()
        ));
    }
    let identity = CertificateIdentity::from_pem(&read(&dir.join(format!("{model}.pem")))?);
    let cluster = identity.map_err(|e| format!("{model}.pem: {e}"))?.cluster;
    let (ca, key) = (root.join(CA_DIR).join(CA), root.join(CA_DIR).join(CA_KEY));
    let (ca, trusted) = (read(&ca)?, read(&dir.join(CA))?);
    let authority = CertificateAuthority::from_pem(cluster.clone(), &ca, &read(&key)?);
    let authority = authority.map_err(|e| format!("{}: {e}", key.display()))?;
    if !trusted.contains(ca.trim()) {
        return Err(format!("{model} does not trust the CA in {CA_DIR}/{CA}"));
    }

    nodes.push(node.clone());
    let plan = Plan {
        root: root.to_owned(),
        nodes,
        cluster: cluster.to_string(),
        days: wanted.days,
    };
    let (own, copied) = (plan.node_yaml(&node), read(&dir.join(NODE_YAML))?);
    let mut notes = Vec::new();
    let mut yaml = "# Paths are relative to this file.\ncluster:\n".to_owned();
    yaml.extend(wanted.rack.map(|rack| format!("  rack: \"{rack}\"\n")));
    let own = sections(&own)?.into_iter();
    yaml.extend(own.filter(|s| OWN_KEYS.contains(&&*s.key)).map(|s| s.text));
    for section in sections(&copied).map_err(|e| format!("{model}/{NODE_YAML}: {e}"))? {
        if section.key == "listeners" && section.items > 1 {
            notes.push(format!(
                "{model} has further listeners; add them to {name}/{NODE_YAML}"
            ));
        } else if !OWN_KEYS.contains(&&*section.key) {
            let renamed = |text: String, end: &str| {
                text.replace(&format!(" {model}{end}"), &format!(" {name}{end}"))
            };
            yaml += &[".pem", ".key"].into_iter().fold(section.text, renamed);
        }
    }
    let mut files = vec![
        NewFile::public(target.join(NODE_YAML), &yaml),
        NewFile::public(target.join(CA), &trusted),
    ];
    // An older `setup` wrote no revocation list.
    if dir.join(CRL).exists() {
        files.push(NewFile::public(target.join(CRL), &read(&dir.join(CRL))?));
    }
    files.extend(plan.identity(&node, &authority)?);
    for secret in [GOSSIP, PREVIOUS_GOSSIP, CREDENTIALS] {
        files.push(NewFile::private(
            target.join(secret),
            &read(&dir.join(secret))?,
        ));
    }
    Ok(Addition {
        node,
        model,
        files,
        notes,
    })
}

fn read(path: &Path) -> Result<String, String> {
    YamlNode::read_text(path).map_err(|error| error.to_string())
}

/// The nodes whose directories are in `root`, by name.
fn existing(root: &Path) -> Result<Vec<Existing>, String> {
    let entries = std::fs::read_dir(root).map_err(|e| format!("{}: {e}", root.display()))?;
    let mut dirs: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    dirs.retain(|dir| dir.join(NODE_YAML).exists());
    dirs.sort();
    let one = |dir: PathBuf| {
        let path = dir.join(NODE_YAML);
        let options = config::coordinator(&path).map_err(|e| e.to_string())?;
        let (admin, _) = config::ports(&path).map_err(|e| e.to_string())?;
        let info = options.node;
        if options.mode == ClusterMode::Standalone {
            return Err(format!(
                "{} is standalone. In {}, replace `mode: standalone` with `seeds: [\"{}\"]`, and \
                 restart it with that file",
                info.name,
                path.display(),
                info.cluster_addr
            ));
        }
        let node = Node {
            name: info.name,
            admin: admin.map_or_else(|| info.client_addr.clone(), |port| port.address),
            kafka: info.client_addr,
            peers: info.cluster_addr,
        };
        let has_rack = info.rack.is_some();
        Ok(Existing {
            dir,
            node,
            has_rack,
        })
    };
    dirs.into_iter().map(one).collect()
}

/// A key below `cluster:`.
struct Section {
    key: String,
    /// Its lines, indented by two spaces.
    text: String,
    /// The length of its value, if that is a list.
    items: usize,
}

/// Splits a configuration by lines, which keeps its comments, units and variables as they are.
fn sections(yaml: &str) -> Result<Vec<Section>, String> {
    let entries = |node: YamlNode| match node.value {
        YamlValue::Map(entries) => entries,
        _ => Vec::new(),
    };
    let mut root = entries(YamlNode::parse(yaml, None).map_err(|e| e.to_string())?);
    let keys = root.pop().map(|(_, _, cluster)| entries(cluster));
    let index = |number: u64| usize::try_from(number.saturating_sub(1)).unwrap_or(usize::MAX);
    let mut lines: Vec<&str> = yaml.lines().collect();
    let mut sections = Vec::new();
    for (key, (line, column), node) in keys.unwrap_or_default().into_iter().rev() {
        let own = lines.split_off(index(line).min(lines.len()));
        let indent = " ".repeat(index(column));
        if !own.first().is_some_and(|first| first.starts_with(&indent)) {
            return Err(format!("line {line}: {key} must begin its own line"));
        }
        let moved = |line: &&str| format!("  {}\n", line.strip_prefix(&indent).unwrap_or(line));
        let items = match node.value {
            YamlValue::List(items) => items.len(),
            _ => 0,
        };
        let text = own.iter().map(moved).collect();
        sections.push(Section { key, text, items });
    }
    sections.reverse();
    Ok(sections)
}

#[cfg(test)]
mod tests {
    use super::super::write;
    use super::*;

    #[test]
    fn an_added_node_has_its_own_identity_and_the_settings_and_secrets_of_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let plan = Plan {
            root: dir.path().to_owned(),
            nodes: hosts::plan(&["x".to_owned(), "y".to_owned()], 7000, &[]).unwrap(),
            cluster: "orders".to_owned(),
            days: 30,
        };
        let add = |node, rack| {
            let (port, ports, days) = (None, &[][..], 30);
            prepare(
                dir.path(),
                &Wanted {
                    node,
                    rack,
                    port,
                    ports,
                    days,
                },
            )
        };
        let refusal = |node| add(node, None).err().unwrap();
        assert!(refusal("z").contains("no directory of a node"));
        write(&plan.files().unwrap()).unwrap();
        assert!(refusal("node-2=z").contains("is taken"));
        assert!(refusal("localhost").contains("loopback"));
        let path = |name: &str| dir.path().join(name);
        let text = |name: &str| read(&path(name)).unwrap();
        let edited = text("node-1/node.yaml") + "  rack: a\n  raft:\n    # Five.\n    voters: 5\n";
        std::fs::write(path("node-1/node.yaml"), edited.replace("\n  ", "\n    ")).unwrap();
        assert!(refusal("z").contains("--rack"));

        let rack = RackId::new("b").unwrap();
        write(&add("y", Some(&rack)).unwrap().files).unwrap();
        let added = config::coordinator(&path("node-3/node.yaml")).unwrap();
        assert_eq!(added.node.client_addr.to_string(), "y:7100");
        assert_eq!(added.node.rack, Some(rack));
        assert_eq!(
            (added.raft.voters, added.topic_defaults.replication_factor),
            (5, 2)
        );
        assert!(text("node-3/node.yaml").contains(r#"seeds: ["x:7001","y:7001""#));
        let identity = CertificateIdentity::from_pem(&text("node-3/node-3.pem")).unwrap();
        assert_eq!(identity.uri(), "rivven://orders/node/node-3");
        for name in [CA, GOSSIP, CREDENTIALS] {
            assert_eq!(
                text(&format!("node-3/{name}")),
                text(&format!("node-1/{name}"))
            );
        }
    }
}
