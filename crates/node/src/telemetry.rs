//! The node's logs and metrics.

mod exporter;
mod exposition;
mod gauges;
mod log_filter;
mod logging;
mod process;
mod repeats;
mod series;

pub(crate) use exporter::Exporter;
pub(crate) use gauges::feed;
pub(crate) use logging::{install_logging, report_suppressed_lines};
