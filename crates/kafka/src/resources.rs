//! The resources that all connections share: connection limits, memory budgets, fetch sessions, and
//! each client's use of them.

pub(crate) mod admission;
pub(crate) mod client;
pub(crate) mod endings;
pub(crate) mod fetch_sessions;
pub(crate) mod linger;
pub(crate) mod logins;
pub(crate) mod memory;
pub(crate) mod observer;
pub(crate) mod order;
pub(crate) mod rates;
pub(crate) mod sequences;
pub(crate) mod sessions;
pub(crate) mod share_sessions;
pub(crate) mod wake_ups;
