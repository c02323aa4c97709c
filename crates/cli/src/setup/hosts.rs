//! Gives the nodes of `setup` their names and ports.

use rivven_cluster::types::{Address, NodeName};

use super::files::{CA_DIR, CLIENT_DIR};

const DEFAULT_HOSTS: [&str; 3] = ["127.0.0.1"; 3];
pub(super) const DEFAULT_PORT: u16 = 9092;
/// The distance between the ports of two nodes on one host, as in `dev`.
const PORT_STEP: usize = 100;

/// A node with its advertised addresses.
#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) name: NodeName,
    pub(super) kafka: Address,
    pub(super) peers: Address,
    pub(super) admin: Address,
}

/// Each of `given` is `HOST` or `NAME=HOST`. `ports` is empty, or has three ports for each node.
pub(super) fn plan(given: &[String], first_port: u16, ports: &[u16]) -> Result<Vec<Node>, String> {
    let given: Vec<&str> = match given {
        [] => DEFAULT_HOSTS.to_vec(),
        given => given.iter().map(|text| text.trim()).collect(),
    };
    if !ports.is_empty() && ports.len() != 3 * given.len() {
        let (found, nodes) = (ports.len(), given.len());
        return Err(format!(
            "--ports has {found} ports, but each of the {nodes} nodes needs three"
        ));
    }
    let mut nodes: Vec<Node> = Vec::new();
    for (index, text) in given.iter().enumerate() {
        let ports = ports.get(3 * index..).unwrap_or_default();
        let node = next(&nodes, text, first_port, ports);
        nodes.push(node.map_err(|reason| format!("--node {text}: {reason}"))?);
    }
    Ok(nodes)
}

/// A node that joins `nodes`. Without ports of its own, it gets those of the first.
pub(super) fn further(
    nodes: &[Node],
    text: &str,
    first_port: Option<u16>,
    ports: &[u16],
) -> Result<Node, String> {
    if !matches!(ports.len(), 0 | 3) {
        return Err(format!(
            "--ports has {} ports, but the node needs three",
            ports.len()
        ));
    }
    let usual = nodes.iter().map(|node| node.kafka.port()).min();
    let first_port = first_port.or(usual).unwrap_or(DEFAULT_PORT);
    let node = next(nodes, text.trim(), first_port, ports);
    node.map_err(|reason| format!("--add-node {text}: {reason}"))
}

/// The node after `nodes`. It gets the first three of `ports`, or else ports that are free on its host.
fn next(nodes: &[Node], text: &str, first_port: u16, ports: &[u16]) -> Result<Node, String> {
    let number = |node: &Node| node.name.as_str().strip_prefix("node-")?.parse().ok();
    let last = nodes
        .iter()
        .filter_map(number)
        .fold(nodes.len(), usize::max);
    let default_name = format!("node-{}", last.saturating_add(1));
    let (name, host) = text.split_once('=').unwrap_or((&default_name, text));
    let (name, host) = (node_name(name, nodes)?, parse_host(host)?);
    if nodes
        .first()
        .is_some_and(|first| first.kafka.is_loopback() != host.is_loopback())
    {
        return Err("nodes on other hosts cannot reach a loopback address".to_owned());
    }
    let neighbours = nodes.iter().filter(|node| is_same_host(&node.kafka, &host));
    let mut taken: Vec<u16> = neighbours
        .flat_map(|n| [&n.kafka, &n.peers, &n.admin].map(Address::port))
        .collect();
    let mut first = usize::from(first_port);
    while taken
        .iter()
        .any(|port| (first..first + 3).contains(&usize::from(*port)))
    {
        first += PORT_STEP;
    }
    let mut address = |offset: usize| {
        let port = ports.get(offset).copied();
        let port = port.or_else(|| u16::try_from(first + offset).ok());
        let port =
            port.ok_or_else(|| format!("the ports after {first_port} would exceed 65535"))?;
        if taken.contains(&port) {
            return Err(format!("port {port} is used twice on {}", host.host()));
        }
        taken.push(port);
        Address::new(host.host(), port).map_err(|error| error.to_string())
    };
    let (kafka, peers, admin) = (address(0)?, address(1)?, address(2)?);
    Ok(Node {
        name,
        kafka,
        peers,
        admin,
    })
}

fn is_same_host(a: &Address, b: &Address) -> bool {
    a.host().eq_ignore_ascii_case(b.host()) || a.is_loopback() && b.is_loopback()
}

/// The name is also that of the node's directory.
fn node_name(name: &str, earlier: &[Node]) -> Result<NodeName, String> {
    let taken = earlier.iter().map(|node| node.name.as_str());
    let mut taken = taken.chain([CA_DIR, CLIENT_DIR, ".", ".."]);
    if taken.any(|other| other.eq_ignore_ascii_case(name)) {
        return Err(format!("the name {name:?} is taken"));
    }
    NodeName::new(name).map_err(|error| error.to_string())
}

/// The host, as an address with some port.
fn parse_host(text: &str) -> Result<Address, String> {
    let host = text.trim_matches(['[', ']']);
    if host.contains(':') && host.parse::<std::net::Ipv6Addr>().is_err() {
        return Err("give only the host; --port sets the ports".to_owned());
    }
    match Address::new(host, 1) {
        Ok(address) if address.is_unspecified() => {
            Err("others cannot connect to a wildcard".to_owned())
        }
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(nodes: &str, port: u16, ports: &[u16]) -> Result<String, String> {
        let nodes: Vec<_> = nodes.split_whitespace().map(str::to_owned).collect();
        let each = plan(&nodes, port, ports)?.into_iter();
        Ok(each
            .map(|n| format!("{} {} {};", n.name, n.kafka, n.admin.port()))
            .collect())
    }

    #[test]
    fn only_nodes_on_one_host_get_distinct_ports() {
        let local =
            "node-1 127.0.0.1:9092 9094;node-2 127.0.0.1:9192 9194;node-3 127.0.0.1:9292 9294;";
        assert_eq!(planned("", 9092, &[]).unwrap(), local);
        let named = "a x:9092 9094;node-2 [2001:db8::1]:9092 9094;node-3 x:9192 9194;";
        assert_eq!(planned("a=x 2001:db8::1 x", 9092, &[]).unwrap(), named);
        assert_eq!(planned("x", 9092, &[7, 5, 3]).unwrap(), "node-1 x:7 3;");
    }

    #[test]
    fn a_layout_that_cannot_work_is_refused() {
        for (nodes, port, ports, said) in [
            ("a=x A=y", 1, &[][..], "\"A\" is taken"),
            ("client=x", 1, &[], "is taken"),
            ("..=x", 1, &[], "is taken"),
            ("a/b=x", 1, &[], "--node a/b=x"),
            ("x:9092", 1, &[], "only the host"),
            ("0.0.0.0", 1, &[], "wildcard"),
            ("localhost x", 1, &[], "loopback"),
            ("", 65_400, &[], "exceed 65535"),
            ("", 1, &[1, 2, 3], "needs three"),
            ("x x", 1, &[1, 2, 3, 4, 5, 1], "1 is used twice"),
        ] {
            let error = planned(nodes, port, ports).unwrap_err();
            assert!(error.contains(said), "{error}");
        }
    }
}
