//! The workload: producers, consumers, group members of both protocols, an administrator and an operator.

pub(crate) mod administrator;
pub(crate) mod classic_member;
pub(crate) mod consumer_member;
pub(crate) mod group_client;
pub(crate) mod offset_committer;
pub(crate) mod operator;
pub(crate) mod produce_fetch;
pub(crate) mod queues;
pub(crate) mod transactions;
