//! Notices about the client ports and about kept records.

use rivven_cluster::coordinator::reports::AccessReport;

use super::*;

fn scene(change: impl Fn(usize, &mut AccessReport)) -> Scene {
    let mut scene = Scene::healthy();
    for number in 1..=3 {
        let mut access = AccessReport::default();
        access.acls = "enforce".to_owned();
        change(number, &mut access);
        scene.report(number).access = Some(access);
    }
    scene
}

/// The messages of the notices. The cluster stays healthy whatever they say.
fn messages(scene: &Scene) -> Vec<String> {
    assert_eq!(scene.summary(), "healthy: ");
    notices(&scene.facts())
        .into_iter()
        .map(|notice| notice.message)
        .collect()
}

#[test]
fn open_ports_of_any_node_are_one_notice() {
    assert_eq!(messages(&scene(|_, _| {})), [""; 0]);
    let open = scene(|number, access| {
        if number > 1 {
            access.open_listeners = vec!["default (0.0.0.0:9092)".to_owned()];
            access.open_admin_port = Some("0.0.0.0:9094".to_owned());
        }
    });
    let expected = "Other hosts can use node-2 and node-3 without authentication: on node-2, the \
                    listener default (0.0.0.0:9092) and admin port (0.0.0.0:9094).";
    assert_eq!(messages(&open), [expected]);
}

#[test]
fn a_node_of_an_older_build_counts_as_not_enforcing_acls() {
    let mut mixed = scene(|_, _| {});
    mixed.report(3).access = None;
    let [message] = &messages(&mixed)[..] else {
        panic!("one notice");
    };
    assert!(
        message.ends_with("`enforce` on node-1 and node-2; `off` on node-3."),
        "{message}"
    );
    assert_eq!(notices(&mixed.facts())[0].subjects, ["node-3"]);
    mixed.node(3).contact = Contact::Closed;
    assert_eq!(notices(&mixed.facts()), []);
}

#[test]
fn the_certificate_that_expires_first_is_named() {
    let days = [0, 9, 2, 15];
    let expiring = scene(|number, access| {
        access.certificate_expires = Some(NOW_SECONDS + days[number] * 86_400);
    });
    let expected = "A certificate that node-2 shows to clients expires in 2 days (2027-01-17 08:00 \
                    UTC). Those of node-1 follow.";
    assert_eq!(messages(&expiring), [expected]);
}

#[test]
fn kept_records_are_notices_and_a_conflict_is_critical() {
    let mut scene = scene(|_, _| {});
    scene.report(2).logs.set_aside = Some("a-0 in /x".to_owned());
    scene.report(2).logs.truncated = Some("b-0 in /y".to_owned());
    scene.report(3).logs.truncated = Some("b-0 in /z".to_owned());
    let expected = [
        "Logs that the metadata does not account for were set aside on node-2: a-0 in /x.",
        "An unclean election or a mirror link has removed records. A copy is on node-2 and node-3: on \
         node-2, b-0 in /y.",
    ];
    assert_eq!(messages(&scene), expected);
    scene.report(2).logs.removal_fault = Some("permission denied".to_owned());
    scene.report(3).logs.conflicts = Some("offsets 1 to 3 of b-0".to_owned());
    let expected = "unhealthy: log_conflict node-3, log_removal_failing node-2";
    assert_eq!(scene.summary(), expected);
}
