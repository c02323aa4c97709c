//! What the tasks of a run share: the context, the history of what was observed, and coverage marks.

pub(crate) mod context;
pub(crate) mod group_history;
pub(crate) mod history;
pub(crate) mod marks;
pub(crate) mod recent_copy;
pub(crate) mod transaction_history;
