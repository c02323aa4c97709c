//! Metrics, logs and SIGHUP.
