mod append_log;
mod linearizability;
