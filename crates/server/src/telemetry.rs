//! The node's logs and metrics.

mod audit;
mod evidence;
mod exporter;
mod exposition;
mod gauges;
mod log_filter;
mod logging;
mod members;
mod names;
mod process;
mod repeats;
mod series;

pub(crate) use audit::AuditLog;
pub(crate) use exporter::Exporter;
pub(crate) use gauges::feed;
pub(crate) use logging::{install_logging, report_suppressed_lines};
pub(crate) use members::audit_members;
