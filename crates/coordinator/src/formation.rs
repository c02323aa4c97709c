//! Forms a new cluster, or joins an existing one. `decision` holds the rules and does no I/O.
//! `bootstrapper` probes the peers and carries the decisions out.

pub(crate) mod bootstrapper;
mod decision;
