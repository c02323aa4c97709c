//! The requests, commands and images of share groups.

use kafka_protocol::messages as kp;
use rivven_coordinator::share_groups::{ShareStateMachine, ShareWatch};
use rivven_core_types::test_util::golden::unhex;

use super::{Samples, frame};
use crate::Failure;

/// Each line has a command, its result, and the image after it.
const GOLDEN: &str = include_str!("../../../../crates/share-groups/src/tests/golden.txt");

fn column(index: usize) -> Samples {
    let cells = GOLDEN
        .lines()
        .map(|line| unhex(line.split(' ').nth(index)?));
    cells
        .collect::<Option<_>>()
        .ok_or_else(|| Failure::new("the golden file is malformed"))
}

pub(in crate::fuzz) fn commands() -> Samples {
    column(0)
}

pub(in crate::fuzz) fn images() -> Samples {
    column(2)
}

pub(in crate::fuzz) fn machine() -> ShareStateMachine {
    ShareStateMachine::new(ShareWatch::default())
}

pub(super) fn requests() -> Samples {
    use kp::share_fetch_request::{FetchPartition, FetchTopic};
    fn two<T: Default>() -> Vec<T> {
        vec![T::default(), T::default()]
    }
    let partition = FetchPartition::default().with_acknowledgement_batches(two());
    let fetch = kp::ShareFetchRequest::default()
        .with_topics(vec![FetchTopic::default().with_partitions(vec![partition])]);
    Ok(vec![
        frame(
            &kp::ShareGroupHeartbeatRequest::default().with_subscribed_topic_names(Some(two())),
            1,
        )?,
        frame(
            &kp::ShareGroupDescribeRequest::default().with_group_ids(two()),
            1,
        )?,
        frame(&fetch.with_forgotten_topics_data(two()), 1)?,
        frame(
            &kp::ShareAcknowledgeRequest::default().with_topics(two()),
            1,
        )?,
        frame(
            &kp::DescribeShareGroupOffsetsRequest::default().with_groups(two()),
            0,
        )?,
        frame(
            &kp::AlterShareGroupOffsetsRequest::default().with_topics(two()),
            0,
        )?,
        frame(
            &kp::DeleteShareGroupOffsetsRequest::default().with_topics(two()),
            0,
        )?,
    ])
}
