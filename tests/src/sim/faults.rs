//! The faults: what a seed draws, the nemeses that inject it, and membership changes.

pub(crate) mod absences;
pub(crate) mod backups;
pub(crate) mod conditions;
pub(crate) mod kinds;
pub(crate) mod lifecycle;
pub(crate) mod membership;
pub(crate) mod nemesis;
pub(crate) mod operational;
pub(crate) mod outages;
pub(crate) mod plan;
pub(crate) mod restores;
pub(crate) mod storage;
