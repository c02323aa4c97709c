//! The admin port as HTTP clients see it.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use rivven_harness::kafka::KafkaClient;
use rivven_harness::process::{ClusterOptions, ProcessCluster};
use rivven_harness::{Failure, wait};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(90);
const ADMIN: &str = "Host: node-1.example:9094\r\nRivven-Admin: 1\r\n";

struct Response {
    code: u16,
    head: String,
    body: String,
}

/// Reads until the node closes the connection, as the command line of older builds does.
fn send(admin: SocketAddr, line: &str, headers: &str, body: &str) -> Response {
    let mut stream = TcpStream::connect(admin).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    let length = body.len();
    let request = format!("{line} HTTP/1.1\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).unwrap();
    let mut bytes = Vec::new();
    // A node that refuses a request before it has read all of it resets the connection.
    drop(stream.read_to_end(&mut bytes));
    let text = String::from_utf8(bytes).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    Response {
        code: head.split(' ').nth(1).unwrap().parse().unwrap(),
        head: head.to_lowercase(),
        body: body.to_owned(),
    }
}

fn json_of(admin: SocketAddr, line: &str) -> Value {
    let response = send(admin, line, ADMIN, "");
    assert_eq!(response.code, 200, "{line}: {}", response.body);
    assert!(response.head.contains("content-type: application/json"));
    serde_json::from_str(&response.body).unwrap()
}

/// A running cluster of one node.
pub(crate) async fn standalone() -> ProcessCluster {
    standalone_with("").await
}

/// Like [`standalone`], with a further line in the section `cluster`.
pub(crate) async fn standalone_with(line: &str) -> ProcessCluster {
    standalone_of(ClusterOptions::with_long_timeouts(), line).await
}

pub(crate) async fn standalone_of(mut options: ClusterOptions, line: &str) -> ProcessCluster {
    options.nodes = 1;
    let mut cluster = ProcessCluster::prepare(options).await.unwrap();
    let yaml = cluster.yaml(cluster.node(0));
    let (yaml, _) = yaml.split_once("  initial_members:").unwrap();
    let yaml = format!("{yaml}  mode: standalone\n  {line}\n");
    cluster.node(0).configure(&yaml).unwrap();
    cluster.spawn(0).unwrap();
    cluster.wait_ready(LIMIT).await.unwrap();
    cluster
}

#[tokio::test]
async fn the_admin_port_speaks_http_and_refuses_doubtful_changes() {
    let cluster = standalone().await;
    let client = KafkaClient::new(cluster.bootstrap());
    client.create_topic("t", 2, 1, 1, LIMIT).await.unwrap();
    let admin = cluster.node(0).ports.admin;

    methods_and_bounds(admin);
    refusals(admin);
    released_fields(admin);
    assert_eq!(json_of(admin, "GET /status")["partitions"], 2);
    let added = "POST /placement/add-partitions?topic=%74&total=3&format=json";
    assert_eq!(json_of(admin, added)["message"], "t has 3 partitions");

    let listed = async || match send(admin, "GET /api/partitions?topic=t", "", "").body {
        body if body.contains("\"total\":3") => Ok(()),
        body => Err(Failure::new(body)),
    };
    wait::until("the API lists t", LIMIT, listed).await.unwrap();
    let page = json_of(admin, "GET /api/partitions?node=node-1&order=desc&limit=1");
    assert_eq!(page["items"][0]["partition"], 2, "{page}");
    assert_eq!(json_of(admin, "GET /api/partitions?node=other")["total"], 0);
    assert_eq!(json_of(admin, "GET /api/topics?filter=T")["total"], 1);
    let records = send(admin, "GET /api/records?topic=t", "", "");
    assert!(records.code == 403 && records.body.contains("admin.records"));
}

fn methods_and_bounds(admin: SocketAddr) {
    let head = send(admin, "HEAD /livez", "", "");
    assert_eq!((head.code, head.body.as_str()), (200, ""));
    assert!(head.head.contains("content-length: 3"), "{}", head.head);
    for (line, allow) in [
        ("DELETE /status", "allow: get,head"),
        ("GET /placement/drain", "allow: post"),
        ("OPTIONS /cluster/transfer", "allow: post"),
    ] {
        let response = send(admin, line, "", "");
        assert_eq!(response.code, 405, "{line}");
        assert!(response.head.contains(allow), "{}", response.head);
    }
    let page = send(admin, "GET /", "", "");
    assert!(page.head.contains("policy: default-src 'none'"));
    for (bytes, code) in [(60_000, 200), (130_000, 431)] {
        let long = format!("Cookie: {}\r\n", "x".repeat(bytes));
        assert_eq!(send(admin, "GET /livez", &long, "").code, code);
    }

    let idle = [(); 70].map(|()| TcpStream::connect(admin).unwrap());
    assert_eq!(send(admin, "GET /livez?probe=1", "", "").body, "ok\n");
    drop(idle);
}

fn refusals(admin: SocketAddr) {
    let add = "POST /placement/add-partitions?topic=t&total=9";
    let rebound = format!("{ADMIN}Origin: http://node-1.example:9094\r\n");
    assert_eq!(send(admin, add, "", "").code, 403);
    assert_eq!(send(admin, add, &rebound, "").code, 403);
    assert_eq!(send(admin, add, ADMIN, "cancel=true").code, 400);
    let (remove, reassign) = ("POST /cluster/remove-node", "POST /placement/reassign");
    for (line, rest, code, text) in [
        (add, "&cancel=true", 400, "\"cancel\""),
        (add, "&total=10", 400, "repeated"),
        (add, "&format=xml", 400, "\"xml\""),
        (remove, "?node=a&acceptloss=true", 400, "accept_loss"),
        (remove, "?node=a&accept_loss=no", 400, "\"no\""),
        (remove, "", 400, "node is missing"),
        (remove, "?node=nobody", 404, "nobody"),
        (reassign, "?topic=t&partition=0&nodes", 400, "no value"),
        (reassign, "?topic=t&partition=7&nodes=node-1", 409, "t-7"),
    ] {
        let response = send(admin, &format!("{line}{rest}"), ADMIN, "");
        assert_eq!(response.code, code, "{line}{rest}: {}", response.body);
        assert!(response.body.contains(text), "{}", response.body);
        assert!(response.head.contains("rivven-error: bad-input"), "{rest}");
    }
    for path in ["/nothing", "/api/partitions?topic=u", "/api/lag?group=g"] {
        assert_eq!(send(admin, &format!("GET {path}"), "", "").code, 404);
    }
}

fn released_fields(admin: SocketAddr) {
    let has = |value: &Value, fields: &str| {
        for field in fields.split_whitespace() {
            assert!(value.get(field).is_some(), "no {field} in {value}");
        }
    };
    let status = json_of(admin, "GET /status");
    has(
        &status,
        "node broker node_epoch cluster health controller term applied metadata_hash brokers \
         active_brokers topics partitions offline_partitions under_replicated_partitions \
         under_min_isr_partitions fenced metadata_level levels stale",
    );
    for number in ["/broker", "/node_epoch", "/metadata_level", "/levels/1"] {
        assert!(status.pointer(number).unwrap().is_u64(), "{status}");
    }
    let cluster = json_of(admin, "GET /cluster");
    has(&cluster, "cluster controller term applied metadata_level");
    let node = &cluster["nodes"][0];
    has(node, "name role state address replicas leads broker");
    assert!(node["raft_id"].as_str().unwrap().parse::<u64>().is_ok());
    assert_eq!(cluster.get("stale"), Some(&json!(null)));
    let table = send(admin, "GET /cluster?format=table", "", "").body;
    assert!(
        table.starts_with("NODE    BROKER  ROLE    STATE "),
        "{table}"
    );
    let placement = json_of(admin, "GET /placement?format=json");
    has(&placement, "rebalancing reassigning under_min_isr");
    has(&placement, "not_preferred draining moves stale");
    let plan = json_of(admin, "GET /placement/plan?format=json");
    has(&plan, "version moves leader_moves before after shortages");
    assert_eq!(plan["after"]["replicas_max"], 2);
}

#[tokio::test]
async fn a_node_without_a_quorum_says_that_its_view_is_stale() {
    let mut options = ClusterOptions::with_long_timeouts();
    options.nodes = 2;
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    cluster.kill(1).unwrap();
    let admin = cluster.node(0).ports.admin;
    let stale = async || match send(admin, "GET /cluster?format=table", "", "").body {
        table if table.starts_with("STALE: ") => Ok(()),
        table => Err(Failure::new(table)),
    };
    wait::until("a stale view", LIMIT, stale).await.unwrap();
    for path in ["/cluster", "/status", "/placement?format=json"] {
        let view = json_of(admin, &format!("GET {path}"));
        assert!(view["stale"]["reason"].is_string(), "{path}: {view}");
    }
    assert_eq!(json_of(admin, "GET /status")["health"], "unhealthy");
}
