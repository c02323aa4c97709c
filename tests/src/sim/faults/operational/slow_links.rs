//! A bandwidth limit on all links, and a burst of large records.

use std::num::NonZeroU64;
use std::sync::Arc;

use rivven_core_types::{PartitionId, Rng};
use rivven_isr::Acks;

use super::up_to;
use crate::sim::clients::produce_fetch::Producer;
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;

/// Links are slower and records smaller than in reality, because every byte costs simulator time. A
/// burst has about 200 KiB and takes between 1 and 12 seconds to replicate.
const MIN_BYTES_PER_SECOND: u64 = 16 << 10;
const MAX_RECORD_BYTES: u64 = 14 << 10;
const PRODUCERS: u64 = 3;
const BATCHES: usize = 5;

/// Limits the bandwidth for a while, and meanwhile writes a burst to `partition`. `step` makes the ids of the
/// producers unique.
pub(crate) async fn burst(ctx: Arc<RunContext>, partition: PartitionId, step: u64, mut rng: Rng) {
    let (rate, length) = (MIN_BYTES_PER_SECOND << rng.below(4), up_to(&mut rng, 6_000));
    let label = ctx.label(partition);
    ctx.log(format!(
        "links carry {rate} B/s for {length:?}; a burst goes to {label}"
    ));
    let network = ctx.cluster().network.clone();
    let queued = network.queued_messages();
    network.set_bandwidth(NonZeroU64::new(rate));
    for n in 0..PRODUCERS {
        let producer = Producer {
            id: (step * PRODUCERS + n).cast_signed(),
            partition,
            acks: Acks::All,
            in_flight: BATCHES,
            think_millis: 100,
            max_padding: MAX_RECORD_BYTES,
            writes_once: true,
        };
        let rng = Rng::new(rng.next_u64());
        drop(tokio::spawn(producer.run_with(Arc::clone(&ctx), rng)));
    }
    let is_written = |ctx: &RunContext| {
        let first = (step * PRODUCERS).cast_signed();
        let mut history = ctx.history();
        let mut acked = history.seen(partition).acked.keys().rev();
        acked.next().is_some_and(|last| last.producer >= first)
    };
    let (was_written, ()) = tokio::join!(ctx.wait(length, is_written), tokio::time::sleep(length));
    network.set_bandwidth(None);
    if was_written && network.queued_messages() > queued {
        ctx.mark(Mark::BurstQueued);
    }
}
