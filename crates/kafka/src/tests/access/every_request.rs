//! What holds for every request of the table, at every version.

use bytes::{Buf as _, Bytes};

use super::rules::{Probe, rules};
use crate::protocol::api::ApiKey;
use crate::tests::fake::{FakeBroker, TOPIC, context, open, reply_in};

fn probes(api: ApiKey) -> impl Iterator<Item = Probe> {
    rules(api).into_iter().flat_map(|rule| rule.probes)
}

#[tokio::test]
async fn a_name_that_is_not_utf8_gets_a_response() {
    for probe in ApiKey::ALL.into_iter().flat_map(probes) {
        let mut frame = probe.frame.to_vec();
        let Some(at) = frame
            .windows(TOPIC.len())
            .position(|name| name == TOPIC.as_bytes())
        else {
            continue;
        };
        frame[at] = 0xff;
        let reply = reply_in(&context(&FakeBroker::new()), frame.into()).await;
        assert!(
            reply.frame.is_some() && !reply.close,
            "{} v{}",
            probe.name,
            probe.version
        );
    }
}

#[tokio::test]
async fn raising_the_throttle_time_changes_only_that_field() {
    for api in ApiKey::ALL
        .into_iter()
        .filter(|api| *api != ApiKey::ApiVersions)
    {
        for probe in probes(api) {
            let plain = reply_in(&context(&FakeBroker::new()), probe.frame.clone())
                .await
                .frame
                .unwrap();
            let mut raised = plain.clone();
            for millis in [777, 5] {
                raised.raise_throttle_time(open(&probe.frame).0, millis);
            }
            let [plain, raised] = [plain, raised].map(|mut frame| {
                let bytes: Bytes = frame.copy_to_bytes(frame.remaining());
                (probe.shown)(probe.version, bytes.slice(4..))
            });
            let expected = plain.replace("throttle_time_ms: 0", "throttle_time_ms: 777");
            let may_lack_it = probe.version < 3.min(*api.versions().end());
            assert!(
                raised == expected || may_lack_it && raised == plain,
                "{api:?} v{}: {raised}",
                probe.version
            );
        }
    }
}
