//! Tests of the whole state machine, command by command.

mod balancer;
mod brokers;
mod bucket;
mod bytes;
mod config_keys;
mod configs;
mod counters;
mod elr;
mod execute;
mod golden;
mod history;
mod isr_changes;
mod levels;
mod min_isr;
mod mirror;
mod mixture;
mod model;
mod model_world;
mod reassignment;
mod recovery;
mod removal;
mod security;
mod settlement;
mod support;
mod topic_options;
mod topics;
