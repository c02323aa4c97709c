#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

mod backend;
mod builder;
mod client;
mod cluster;
mod config;
mod db;
mod disk_log;
mod error;
mod executor;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod handle;
mod identity;
mod instance;
mod journal;
mod kv;
mod leader_watch;
mod lease;
mod log_store;
mod machine;
mod messages;
mod network;
mod node;
mod observe;
pub mod offline;
mod receiver;
mod runtime;
mod snapshot;
mod status;
mod supervisor;
mod tail;
mod terms;
#[cfg(test)]
mod tests;
mod typed;
mod types;
mod worker;
mod writer;

pub use builder::RaftNodeBuilder;
pub use client::RaftClient;
pub use config::{InitialMember, RaftLimits, RaftNodeConfig, RaftNodeOptions};
pub use error::RaftStoreError;
#[doc(hidden)]
pub use executor::InlineExecutor;
pub use executor::ThreadExecutor;
pub use handle::{RaftHandle, RaftMembership};
pub use identity::Identity;
pub use kv::{
    KvCommand, KvReader, KvResult, KvStateMachine, MAX_KV_KEY_BYTES, MAX_KV_TOTAL_BYTES,
    MAX_KV_VALUE_BYTES,
};
pub use messages::raft_group_of;
pub use node::RaftNode;
pub use rivven_core_types::{
    Address, Admission, ApplyStop, Bind, Bytes, CommittedEntry, Endpoint, FrozenState, Lane,
    LogIndex, NodeName, PeerIdentity, PeerRpc, ProposeError, Proposed, Proposer, RaftGroupId,
    RaftNodeId, Reply, RestoreError, RpcError, RpcHandler, RpcKind, RpcRequest, RpcResponse,
    StateMachine, Term,
};
pub use runtime::RuntimeHooks;
#[doc(hidden)]
pub use runtime::{Held, NodeScope};
pub use status::{Member, RaftState, RaftStatus, StatusWatch, Voter};
pub use typed::{ReplicatedState, TypedClient, TypedNode};
