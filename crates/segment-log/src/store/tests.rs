//! Tests of the store, and of the logs that it loads on demand.

mod data_dir;
mod idle_logs;
mod kept;
mod prepared_logs;
mod removal;
mod restart;
mod rollbacks;
mod scrubbing;
mod shutdown;
mod stored_logs;
mod unwritten_logs;
