//! The metrics that this crate emits.

use rivven_core_types::UnixMillis;
use rivven_core_types::metrics::{Label, declare_metrics};
use rivven_core_types::transaction::TransactionError;

use crate::command::{Action, Op, OpResult, Reply};
use crate::state::TransactionsState;

declare_metrics! {
    IDS: Gauge = "rivven_transactions_ids", [],
        "Transactional ids, on the coordinator";
    OPEN: Gauge = "rivven_transactions_open", [],
        "Open transactions, on the coordinator";
    COMPLETING: Gauge = "rivven_transactions_completing", [],
        "Decided transactions whose markers are being written, on the coordinator";
    STATE_BYTES: Gauge = "rivven_transactions_state_bytes", [],
        "Estimated size of the transactional ids and their transactions, on the coordinator; counts \
         against limits.max_group_state_bytes";
    OLDEST_AGE: Gauge = "rivven_transactions_oldest_age_seconds", [],
        "Age of the oldest open or completing transaction, on the coordinator";
    ENDED: Counter = "rivven_transactions_ended_total", [Label::of("outcome", "commit abort")],
        "Accepted requests to end a transaction; timeouts and fencing do not count";
    TIMED_OUT: Counter = "rivven_transactions_timed_out_total", [],
        "Transactions that the coordinator aborted at their timeout";
    OVER_BUDGET: Counter = "rivven_transactions_over_budget_total", [],
        "Requests refused at limits.max_group_state_bytes";
    REMOVED_EARLY: Counter = "rivven_transactions_ids_removed_early_total", [],
        "Idle transactional ids that were deleted, or expired early to make room";
    MARKER_RETRIES: Counter = "rivven_transactions_marker_retries_total", [],
        "Attempts to write a transaction's markers that left some partition out";
}

/// Counts and logs the result of an operation.
pub(crate) fn observe(op: &Op, result: &OpResult) {
    match (op, result) {
        (_, Err(TransactionError::OverBudget)) => OVER_BUDGET.get().increment(1),
        (Op::Act { action, .. }, Ok(Reply::Producer(_))) => {
            let commits = matches!(action, Action::End { outcome, .. } if outcome.is_commit());
            let outcome = if commits { "commit" } else { "abort" };
            ENDED.with([outcome]).increment(1);
        }
        (Op::TimeOut(id, _), Ok(Reply::Aborted)) => {
            tracing::info!(transactional_id = ?id, "aborted a transaction at its timeout");
            TIMED_OUT.get().increment(1);
        }
        (Op::Remove { .. }, Ok(_)) => REMOVED_EARLY.get().increment(1),
        (Op::Abort(id), Ok(Reply::Aborted)) => {
            tracing::info!(transactional_id = ?id, "aborted a transaction for an operator");
            ENDED.with(["abort"]).increment(1);
        }
        _ => {}
    }
}

pub(crate) fn set_gauges(state: &TransactionsState, now: UnixMillis) {
    let (mut open, mut completing, mut oldest) = (0, 0, now);
    for record in state.active() {
        open += usize::from(record.open.is_some());
        completing += record.decided.len();
        let starts = record.decided.iter().map(|decided| decided.started_at);
        let starts = starts.chain(record.open.iter().map(|open| open.started_at));
        oldest = starts.fold(oldest, Ord::min);
    }
    IDS.get().set(state.records().len() as f64);
    OPEN.get().set(open as f64);
    COMPLETING.get().set(completing as f64);
    STATE_BYTES.get().set(state.size_bytes() as f64);
    let age_ms = now.0.saturating_sub(oldest.0);
    OLDEST_AGE.get().set(age_ms as f64 / 1000.0);
}
