//! The status page in headless Chromium.

#[path = "page/browser.rs"]
mod browser;
#[path = "page/records.rs"]
mod records;

use std::time::Duration;

use rivven_harness::kafka::KafkaClient;
use serde_json::json;

use crate::admin_http::standalone_with;
use crate::topics::success;
use crate::transactions::command;

pub(crate) use browser::Browser;

const LIMIT: Duration = Duration::from_secs(90);
const SETTINGS: &str = "admin: { records: true, login: false }\n  access: { acls: enforce, super_users: [\"User:ANONYMOUS\"] }";
const TAB: &str = "\u{e004}";
const ENTER: &str = "\u{e007}";
const GROUP: &str = "<img src=x onerror=alert(1)>&a=#/..";
const FOCUSED: &str = "document.activeElement.textContent";
const ROWS: &str = "document.querySelectorAll('tbody tr').length";
const HAS_NO_MARKUP: &str = "document.querySelector('main img, #user img') === null";

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn the_page_is_live_and_works_by_keyboard_on_a_phone_and_in_the_dark() {
    let Some(browser) = Browser::start() else {
        return;
    };
    let mut cluster = standalone_with(SETTINGS).await;
    let client = KafkaClient::new(cluster.bootstrap());
    let admin = cluster.node(0).ports.admin;
    let empty = ["Healthy", "leader", "No topics yet", "No consumer groups"];
    // The browser resolves this name to the loopback address, as after DNS rebinding.
    browser.open(&format!("http://rebound.test:{}/status", admin.port()));
    browser.wait_for_text(&["is not in admin.allowed_hosts"]);
    browser.open("about:blank");
    browser.console_errors();
    browser.page_with(admin, &empty);

    // The page is not reloaded.
    let created = client.create_topic("orders", 60, 1, 1, LIMIT);
    created.await.unwrap();
    let committed = client.commit_offset(GROUP, ("orders", 7), 0, LIMIT);
    committed.await.unwrap();
    browser.wait_for_text(&["orders", GROUP]);
    follow(&browser, GROUP);
    browser.wait_for_text(&[
        &format!("Lag of {GROUP}"),
        "orders-7",
        "Last commit",
        "Lag in time",
    ]);
    assert_eq!(browser.eval(HAS_NO_MARKUP), true);
    let link = browser.eval("document.querySelector('td.number a').hash");
    assert_eq!(link, "#/records?topic=orders&partition=7&from=offset&at=0");

    success(command(
        &cluster,
        "acl add --principal <img> --topic orders --consumer --group g",
    ));
    success(command(
        &cluster,
        "quota set --for-user <img> --produce 1MiB",
    ));
    browser.eval("document.getElementById('skip').focus()");
    for (link, text) in [
        ("Access", "No stored users"),
        ("ACLs", "User:<img>"),
        ("Quotas", "1 MiB/s"),
    ] {
        follow(&browser, link);
        browser.wait_for_text(&[text]);
        assert_eq!(browser.eval(HAS_NO_MARKUP), true);
    }
    browser.eval("document.getElementById('skip').focus()");

    records::are_shown_as_text_filtered_and_followed(&browser, &client).await;

    browser.eval("document.getElementById('skip').focus()");
    follow(&browser, "Partitions");
    browser.wait_for_text(&["1–50 of 60"]);
    browser.press("/ers-5");
    browser.wait_for_text(&["1–11 of 11"]);
    let created = client.create_topic("others-5", 1, 1, 1, LIMIT);
    created.await.unwrap();
    browser.wait_for_text(&["1–12 of 12"]);
    browser.press("9");
    browser.wait_for_text(&["orders-59", "1–1 of 1"]);
    assert_eq!(browser.eval("location.hash"), "#/partitions?filter=ers-59");

    let requests = "performance.getEntriesByType('resource').map((entry) => entry.name)";
    for url in browser.eval(requests).as_array().unwrap() {
        let url = url.as_str().unwrap();
        assert!(url.starts_with(&format!("http://{admin}/")), "{url}");
    }
    browser.command("/refresh", &json!({}));
    browser.wait_for_text(&["orders-59", "1–1 of 1"]);
    browser.press(&format!("/{TAB} "));
    browser.wait_for_text(&["Nothing matches"]);
    assert_eq!(
        browser.eval("location.hash.endsWith('problems=true')"),
        true
    );
    assert_eq!(browser.console_errors(), [""; 0]);

    records::end_with_their_topic(&browser, &client).await;
    browser.open(&format!("http://{admin}/#/partitions?topic=gone"));
    browser.wait_for_text(&["there is no topic \"gone\""]);
    cluster.kill(0).unwrap();
    let text = browser.wait_for_text(&["node-1 is not answering"]);
    assert!(!text.contains("Healthy"), "{text}");
    cluster.spawn(0).unwrap();
    browser.wait_for_text(&["Seen from node-1"]);
    browser.console_errors();

    let script = json!({"source": include_str!("page/made_up.js")});
    browser.devtools("Page.addScriptToEvaluateOnNewDocument", &script);
    browser.page_with(
        admin,
        &[
            "node_down",
            "under_min_isr",
            "open_port",
            "7 partitions moving",
        ],
    );
    let notice = "document.querySelector('[data-key=Notices] .badge').className";
    assert_eq!(browser.eval(notice), "badge info");
    made_up_texts_stay_text_and_are_readable(&browser);
    names_sort_naturally_and_leave_room_for_each_other(&browser);
    an_update_keeps_the_users_place(&browser);
    ten_thousand_partitions_are_paged(&browser);
    every_view_fits_a_phone(&browser);
    assert_eq!(browser.console_errors(), [""; 0]);
}

/// Presses Tab until the link with this text has the focus, and then Enter.
fn follow(browser: &Browser, text: &str) {
    let is_reached = (0..100).any(|_| {
        browser.press(TAB);
        browser.eval(FOCUSED) == text
    });
    assert!(is_reached, "the keyboard does not reach {text}");
    browser.press(ENTER);
}

fn made_up_texts_stay_text_and_are_readable(browser: &Browser) {
    let text = browser.text();
    for field in [
        "client", "action", "rack", "address", "version", "topic", "user",
    ] {
        assert!(text.contains(&format!("alert('{field}')>")), "{field}");
    }
    assert_eq!(browser.eval(HAS_NO_MARKUP), true);
    let label = browser.eval("document.querySelector('[role=img]').ariaLabel");
    let label = label.as_str().unwrap();
    assert!(label.contains("In peaks at 57.6 KiB/s"), "{label}");
    for scheme in ["dark", "light"] {
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        browser.devtools("Emulation.setEmulatedMedia", &media);
        let colors = browser.eval(&format!("({})(window)", include_str!("page/contrast.js")));
        let is_dark = colors["background"].as_f64().unwrap() < 0.1;
        assert_eq!(is_dark, scheme == "dark");
        assert!(colors["lowest"].as_f64().unwrap() >= 4.5, "{colors}");
    }
}

fn names_sort_naturally_and_leave_room_for_each_other(browser: &Browser) {
    let nodes =
        "[...document.querySelectorAll('[aria-label=Nodes] tbody th')].map((n) => n.innerText)";
    let expected = [
        "node-1 (broker 0)",
        "node-2 (broker 2)",
        "node-10 (broker 1)",
    ];
    assert_eq!(browser.eval(nodes), json!(expected));
    let height = |row| format!("document.querySelector('[data-key={row}]').offsetHeight");
    let heights = ["first", "second"].map(|row| browser.eval(&height(row)));
    assert_eq!(heights[0], heights[1], "the name of a topic is broken");
}

fn an_update_keeps_the_users_place(browser: &Browser) {
    browser.eval(
        "document.querySelector('details').open = true,
         document.querySelector('[data-key=second] a').focus(),
         getSelection().selectAllChildren(document.activeElement)",
    );
    let top = "Math.round(document.querySelector('.plots').getBoundingClientRect().top)";
    let before = browser.eval(top);
    assert_eq!(browser.eval("scrollY > 0"), true);
    browser.eval("madeUp.groups.push(madeUp.groups.shift())");
    browser.wait_until("document.querySelector('[data-key=first]').nextSibling === null");
    assert_eq!(browser.eval(FOCUSED), "second");
    assert_eq!(browser.eval("String(getSelection()).trim()"), "second");
    assert_eq!(browser.eval("document.querySelector('details').open"), true);
    assert_eq!(browser.eval(top), before);
}

fn ten_thousand_partitions_are_paged(browser: &Browser) {
    browser.eval("madeUp.overview.stale = {reason: 'it is alone', since_ms: null}");
    browser.eval("location.hash = '#/partitions'");
    let stale = "The view of node-1 is stale, because it is alone.";
    browser.wait_for_text(&["1–50 of 10,000", stale]);
    browser.eval("document.querySelector('.pager a').focus()");
    follow(browser, "Last");
    browser.wait_for_text(&["9,951–10,000 of 10,000", "big-9999"]);
    assert_eq!(browser.eval(ROWS), 50);
    assert_eq!(browser.eval(FOCUSED), "Last");
    let is_warned =
        "scrollY > 0 && document.getElementById('verdict').getBoundingClientRect().top >= 0";
    assert_eq!(browser.eval(is_warned), true);
}

fn every_view_fits_a_phone(browser: &Browser) {
    let phone = json!({"width": 375, "height": 667, "deviceScaleFactor": 1, "mobile": true});
    browser.devtools("Emulation.setDeviceMetricsOverride", &phone);
    let overflows = "[...document.querySelectorAll('html, .table')].map((e) => e.scrollWidth)
        .filter((width) => width > 375)";
    for (view, text) in [
        ("", "Raft role"),
        ("topics", "1–1 of 1"),
        ("groups", "1–3 of 3"),
        ("partitions", "big-49"),
        ("transactions", "and 98 more"),
        ("members?group=first", "big 0–2, 7"),
        ("records?topic=big", "partitions 1–2 are missing: no leader"),
    ] {
        browser.eval(&format!("location.hash = '#/{view}'"));
        browser.wait_until(&format!("document.body.textContent.includes('{text}')"));
        assert_eq!(browser.eval(overflows), json!([]), "{view}");
        assert_eq!(browser.eval(HAS_NO_MARKUP), true, "{view}");
    }
}
