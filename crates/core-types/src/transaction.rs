//! What a transaction coordinator, the partitions and the consumer groups share (KIP-98, KIP-890).
//!
//! The coordinator decides each transaction in one Raft entry. A [`Participant`] resolves its staged
//! data in the same entry. The partitions learn of the decision through a [`MarkerWriter`], and
//! their leaders ask a [`TransactionAuthority`] before they let a producer open a transaction.

mod error;
mod filter;
mod ids;
mod marker;
mod ports;

pub use error::TransactionError;
pub use filter::without_markers_and_aborted;
pub use ids::{Producer, TransactionNumber, TransactionalId};
pub use marker::{AbortedTransaction, IsolationLevel, Marker, Outcome};
pub use ports::{
    Enlistment, Inquiry, LogPoint, MarkerWriter, Participant, Protocol, Resolution,
    TransactionAuthority,
};
