#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

mod command;
#[cfg(feature = "tokio")]
mod coordinator;
mod counts;
mod error;
mod group;
#[cfg(feature = "tokio")]
mod leader;
#[cfg(feature = "tokio")]
mod metrics;
mod ports;
mod progress;
mod settings;
mod state;
#[cfg(test)]
#[cfg(feature = "tokio")]
mod tests;
mod window;

#[cfg(feature = "tokio")]
pub use coordinator::{Heartbeat, HeartbeatResponse, ShareCoordinator};
pub use counts::RecordCounts;
pub use error::ShareError;
pub use group::{Assignment, Member, ShareGroup};
#[cfg(feature = "tokio")]
pub use leader::{
    Acquisition, DeadLetters, Delivery, Fetched, ShareFetch, ShareLeader, ShareSession,
};
#[cfg(feature = "tokio")]
pub use metrics::METRICS;
pub use ports::{
    GroupNames, LogRead, LogReader, PartitionLogs, Position, ShareCatalog, ShareStore,
};
pub use progress::Progress;
pub use rivven_core_types::{
    BatchBuilder, BoxFuture, Bytes, EpochEnd, LeaderEpoch, MonoTime, Offset, PartitionId,
    RecordBatch, SystemClock, TopicId,
};
pub use settings::{OffsetReset, ShareSettings};
pub use state::{ShareState, ShareStateMachine, ShareWatch};
pub use window::{Acknowledgement, Acquired, ArchiveReason, Demand, LogBatch, Outcomes, Window};
