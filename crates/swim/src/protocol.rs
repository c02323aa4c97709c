//! The exchanges between members: probes, joins and anti-entropy.

pub(crate) mod anti_entropy;
pub(crate) mod context;
pub(crate) mod join;
pub(crate) mod probe;
