//! The small files beside the segments, one module each. A log has `meta`, `epochs`, `durable-mark`,
//! `matched-epoch-<epoch>` and `cut`. The store has `shutdown`, `high-watermarks`, `scrubbed` and `STORED-LOGS`.

pub(crate) mod compaction;
pub(crate) mod durable_mark;
pub(crate) mod epoch_table;
pub(crate) mod high_watermarks;
pub(crate) mod loss_record;
pub(crate) mod matched_epoch;
pub(crate) mod meta;
pub(crate) mod scrub_progress;
pub(crate) mod shutdown;
pub(crate) mod stored_logs;
