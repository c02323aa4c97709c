#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

mod client;
mod connection;
mod consumer;
mod error;
pub mod frame;
mod negotiated;
mod outbox;
mod position;
mod producer;
pub mod reach;
mod record;
pub mod requests;
mod rights;
mod route;
mod session;
pub mod tls;

pub use client::{Client, address};
pub use connection::{Connection, Connector};
pub use consumer::{Consumer, Sink};
pub use error::{ClientError, Fault, Result, check, is_retriable, reason};
pub use negotiated::Negotiated;
pub use outbox::{Compress, Outbox};
pub use position::{Decompress, Position, next_batch};
pub use producer::Producer;
pub use record::{Data, Header, Record};
pub use rights::{Resource, is_denial};
pub use route::{Bounds, NO_LEADER, Route, find_topic, name_of, pause};
pub use session::{HOW_TO_LOG_IN, Login, Mechanism, TokenSource};
