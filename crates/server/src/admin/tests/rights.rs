//! Which principal may use which route.

use rivven_kafka::AccessControl;
use rivven_kafka::security::{
    Acl, Operation, PatternType, Permission, Principal, ResourceType, SecurityCommand,
};

use super::{Security, all_routes, basic, enforced, send};

const OPEN: &str = "/livez /readyz";
const DESCRIBE: &str = "/status /metrics /cluster /placement /placement/plan \
    /placement/replicas /placement/maintenance \
    /balancer /mirrors /bucket /bucket/backups /bucket/losses /api/whoami \
    /api/overview /api/history /api/topics /api/partitions /api/groups /api/lag \
    /api/transactions /api/members \
    /api/configs /api/users /api/acls /api/quotas /api/records / /page/style.css /page/icon.svg \
    /page/access.js /page/api.js /page/dom.js \
    /page/format.js /page/lists.js /page/main.js /page/overview.js /page/parts.js /page/plot.js \
    /page/record.js /page/records.js /page/route.js /page/table.js";
const ALTER: &str = "/cluster/remove-node /cluster/transfer /placement/drain \
    /placement/maintenance /placement/rebalance \
    /placement/elect-preferred /placement/reassign /placement/add-partitions \
    /placement/set-replicas /balancer/mode /balancer/pause /mirrors/check-link /mirrors/add-link \
    /mirrors/change-link /mirrors/pause-link /mirrors/remove-link /mirrors/promote \
    /mirrors/failover /mirrors/reopen /mirrors/resync /mirrors/verify \
    /bucket/take-backup /bucket/cancel-backup /bucket/schedule \
    /bucket/verify /bucket/prune /bucket/restore /bucket/check-restore /bucket/accept-loss /bucket/skip \
    /bucket/cancel-restore /bucket/forget /bucket/accept /bucket/remove /bucket/give-up";
/// No login, no ACL, `Describe`, `Alter`, and a super user.
const CALLERS: [Option<&str>; 5] = [None, Some("eve"), Some("reader"), Some("ops"), Some("root")];

fn security() -> Security {
    let security = Security::default();
    security.add_acl("reader", "*", Operation::Describe, Permission::Allow);
    security.add_acl("ops", "*", Operation::Alter, Permission::Allow);
    // These are no rights for the admin port.
    security.add_acl("eve", "*", Operation::AlterConfigs, Permission::Allow);
    security.add_acl("eve", "192.0.2.1", Operation::All, Permission::Allow);
    security
}

#[tokio::test]
async fn every_route_needs_its_right_and_so_do_unknown_paths_and_methods() {
    let router = security().router(true, enforced());
    let mut table = Vec::new();
    for (method, paths, right, codes) in [
        ("GET", OPEN, "", [200; 5]),
        ("GET", DESCRIBE, "Describe", [401, 403, 200, 200, 200]),
        ("POST", ALTER, "Alter", [401, 403, 403, 200, 200]),
    ] {
        let lines = paths.split(' ').map(|path| format!("{method} {path}"));
        table.extend(lines.map(|line| (line, right, codes)));
    }
    let routes: Vec<_> = all_routes()
        .iter()
        .map(|(m, p)| format!("{m} {p}"))
        .collect();
    let listed: Vec<_> = table.iter().map(|(line, ..)| line.clone()).collect();
    assert_eq!(routes, listed, "list each route with its right");

    let unknown = [
        ("GET /nothing", "Describe", [401, 403, 404, 404, 404]),
        (
            "GET /livez/../status",
            "Describe",
            [401, 403, 404, 404, 404],
        ),
        (
            "GET /placement/drain",
            "Describe",
            [401, 403, 405, 405, 405],
        ),
        ("HEAD /status", "", [401, 403, 200, 200, 200]),
        ("POST /nothing", "Alter", [401, 403, 403, 404, 404]),
        ("POST /livez", "Alter", [401, 403, 403, 405, 405]),
        ("OPTIONS /status", "Alter", [401, 403, 403, 405, 405]),
        ("PURGE /cluster", "Alter", [401, 403, 403, 405, 405]),
    ];
    table.extend(unknown.map(|(line, right, codes)| (line.to_owned(), right, codes)));
    for (line, right, codes) in table {
        for (user, code) in CALLERS.into_iter().zip(codes) {
            let response = send(&router, &line, user, &[]).await;
            assert_eq!(response.code, code, "{line} by {user:?}: {response:?}");
            let has_challenge = response.headers.contains_key("www-authenticate");
            assert_eq!(has_challenge, code == 401, "{line}");
            if code == 401 || code == 403 {
                assert!(response.body.contains(right), "{line}: {response:?}");
            }
        }
    }
}

#[tokio::test]
async fn records_need_the_setting_and_read_on_their_topic() {
    let security = security();
    let (kind, pattern) = (ResourceType::Topic, PatternType::Prefixed);
    let (read, allow) = (Operation::Read, Permission::Allow);
    let acl = |user| {
        Acl::new(
            kind,
            "ord",
            pattern,
            Principal::user(user),
            "*",
            read,
            allow,
        )
    };
    let acls = ["reader", "eve"].map(|user| acl(user).unwrap());
    security.apply(SecurityCommand::CreateAcls(acls.into()));
    let router = security.router(true, enforced());
    for (topic, codes) in [
        ("orders", [401, 403, 200, 403, 200]),
        ("payments", [401, 403, 403, 403, 200]),
    ] {
        for (user, code) in CALLERS.into_iter().zip(codes) {
            let response = send(&router, &format!("GET /api/records?{topic}"), user, &[]).await;
            assert_eq!(response.code, code, "{topic} by {user:?}: {response:?}");
        }
    }
    let open = security.router(false, AccessControl::open());
    let response = send(&open, "GET /api/records?orders", Some("root"), &[]).await;
    assert!(response.code == 403 && response.body.contains("admin.records"));
}

#[tokio::test]
async fn quotas_need_their_own_right_and_an_open_port_does_not_show_them() {
    let security = security();
    security.add_acl("ops", "*", Operation::DescribeConfigs, Permission::Allow);
    let router = security.router(true, enforced());
    for (user, code) in CALLERS.into_iter().zip([401, 403, 403, 200, 200]) {
        let response = send(&router, "GET /api/quotas?all", user, &[]).await;
        assert_eq!(response.code, code, "{user:?}: {response:?}");
    }
    let open = security.router(false, AccessControl::open());
    let response = send(&open, "GET /api/quotas?all", None, &[]).await;
    assert!(response.code == 403 && response.body.contains("admin.records"));
}

#[tokio::test]
async fn a_changed_acl_applies_to_the_next_request() {
    let security = security();
    let router = security.router(true, enforced());
    let whoami = send(&router, "GET /api/whoami", Some("ops"), &[]).await;
    assert!(whoami.body.contains(r#""may_change":true"#), "{whoami:?}");
    security.add_acl("ops", "127.0.0.1", Operation::Alter, Permission::Deny);
    let denied = send(&router, "POST /cluster/transfer?node=a", Some("ops"), &[]).await;
    let text = "User:ops lacks Alter on the cluster, which POST /cluster/transfer needs\n";
    assert_eq!((denied.code, denied.body.as_str()), (403, text));
    let whoami = send(&router, "GET /api/whoami", Some("ops"), &[]).await;
    assert!(whoami.body.contains(r#""may_change":false"#), "{whoami:?}");
}

#[tokio::test]
async fn a_login_and_acls_each_work_without_the_other() {
    let (security, change) = (security(), "POST /cluster/transfer");
    let only_login = security.router(true, AccessControl::open());
    assert_eq!(send(&only_login, "GET /status", None, &[]).await.code, 401);
    assert_eq!(send(&only_login, change, Some("eve"), &[]).await.code, 200);

    let only_acls = security.router(false, enforced());
    assert_eq!(send(&only_acls, "GET /metrics", None, &[]).await.code, 401);
    security.add_acl("ANONYMOUS", "*", Operation::Describe, Permission::Allow);
    assert_eq!(send(&only_acls, "GET /metrics", None, &[]).await.code, 200);
    assert_eq!(send(&only_acls, change, None, &[]).await.code, 401);

    let neither = security.router(false, AccessControl::open());
    let of_proxy = basic("user:of a proxy");
    let response = send(&neither, change, None, &[("authorization", &of_proxy)]).await;
    assert_eq!(response.code, 200);
}

#[tokio::test]
async fn before_the_acls_are_loaded_only_probes_and_a_super_users_certificate_are_served() {
    let router = Security::default().router(true, enforced());
    let password = basic("root:secret");
    let password = [("authorization", password.as_str())];
    for (line, user, code) in [
        ("GET /readyz", None, 200),
        ("GET /status", None, 503),
        ("GET /", Some("reader"), 503),
        ("GET /status", Some("root"), 200),
        ("POST /cluster/transfer", Some("root"), 503),
    ] {
        for headers in [&password[..], &[]] {
            let response = send(&router, line, user, headers).await;
            assert_eq!(response.code, code, "{line} by {user:?}");
        }
    }
    for (requires_login, control, code) in [
        (true, AccessControl::open(), 503),
        (false, enforced(), 503),
        (false, AccessControl::open(), 200),
    ] {
        let router = Security::default().router(requires_login, control);
        assert_eq!(send(&router, "GET /status", None, &[]).await.code, code);
    }
}
