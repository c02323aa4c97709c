//! The status that is updated in place.

use rivven_core_types::Durability;

use super::support::*;
use crate::core::{Acks, CompactStatus};

fn status_of(node: &Node) -> CompactStatus {
    node.core.compact_status(&node.log)
}

#[test]
fn a_refreshed_status_equals_a_new_one_until_the_partition_state_changes() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    let mut statuses = [status_of(&a), status_of(&b)];
    let mut compare = |nodes: [&Node; 2]| {
        for (node, status) in nodes.into_iter().zip(&mut statuses) {
            assert!(node.core.refresh_status(status, &node.log));
            assert_eq!(format!("{status:?}"), format!("{:?}", status_of(node)));
        }
    };
    for _ in 0..3 {
        let _id = a.produce(&plain("x"), Acks::All);
        compare([&a, &b]);
        a.flush();
        for _ in 0..3 {
            sync(&mut a, &mut b);
            sync(&mut a, &mut c);
            compare([&a, &b]);
        }
        let _id = a.delete(None);
        compare([&a, &b]);
    }
    assert_eq!(statuses[1].high_watermark(), at(3));

    a.apply(&with_isr(&record(Durability::Fsync), &[1, 2]));
    assert!(!a.core.refresh_status(&mut statuses[0], &a.log));
}
