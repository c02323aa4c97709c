//! Replication without the cluster coordinator: with a fixed leader, or under the static controller.

pub(super) mod api;
pub(super) mod builder;
pub(super) mod follower_fetcher;
pub(super) mod static_controller;
