#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

mod adoption;
mod copying;
mod cuts;
mod following_up;
mod host;
mod links;
mod messages;
mod moves;
mod peers;
mod planning;
mod reopening;
mod rewinding;
mod running;
mod serving;
mod settings;
mod shared;
mod sink;
mod source;
mod status;
mod summary;
mod tasks;
mod verifying;
mod wording;

pub use cuts::{offsets_at_cut, parse_cut};
pub use host::{GroupHost, Host, LogHost, MetadataHost, Pause};
pub use links::Links;
pub use moves::Moves;
pub use rivven_mirror::MirrorError;
pub use settings::{LinkSettings, SourceLocation};
pub use shared::LinkMemory;
pub use sink::rules::{acl_rule, quota_rule};
pub use source::{Inventory, LinkSource, OpenSource, Origin};
pub use status::{
    CutStatus, LinkPlan, LinkProblem, LinkState, LinkStatus, MirroredTopic, PlannedTopic,
    Verification,
};
