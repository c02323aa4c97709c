//! `RAFT_HOST`: what the hosts ask each other. A request is addressed to group 0, and its answer is in the body.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use rivven_core_types::{
    Address, Lane, LogIndex, NodeName, PeerIdentity, RaftGroupId, RaftNodeId, Reply, RpcError,
    RpcHandler, RpcKind, RpcRequest, RpcResponse, wire,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::changes::Reports;
use super::core::Core;
use super::directory::{Entry, Generation, Hosts};
use super::status::{Report, Survey};
use super::steps::Health;
use crate::cluster::client::RaftClient;
use crate::cluster::link::Registry;
use crate::network::messages::{VERSION, decode_request, encode_request};
use crate::runtime::guard;

const DEADLINE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Request {
    /// Asks for the [`Report`] of one replica, or of all.
    Reports(Option<RaftGroupId>),
    /// Asks for the [`Leadership`] of this generation, or of the one that takes commands.
    Leadership(RaftGroupId, Option<Generation>),
}

/// What a leader knows after a quorum has confirmed it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Leadership {
    pub(super) leader: NodeName,
    pub(super) committed: LogIndex,
    /// The committed members. No change of them is in progress.
    pub(super) members: BTreeMap<NodeName, RaftNodeId>,
}

fn respond<T: Serialize>(answer: &T) -> Result<RpcResponse, RpcError> {
    let body = wire::encode(VERSION, answer, usize::MAX)
        .map_err(|error| RpcError::Malformed(error.to_string()))?;
    Ok(RpcResponse {
        meta: Bytes::new(),
        body,
    })
}

async fn leadership(client: Option<RaftClient>) -> Option<Leadership> {
    let client = client.filter(|it| it.handle.is_leader())?;
    let committed = client.with_deadline(DEADLINE).final_barrier().await.ok()?;
    let members = client.handle.membership().ok().filter(|it| it.committed)?;
    Some(Leadership {
        leader: client.name,
        committed,
        members: members
            .members()
            .map(|it| (it.name.clone(), it.raft_id))
            .collect(),
    })
}

impl Core {
    /// Why this host gets no orders.
    fn directory_problem(&self) -> Option<String> {
        if let Some(failure) = self.raft.handle.status().failure {
            return Some(format!(
                "its member of the directory fails: {failure}; remove the cause, and restart the host"
            ));
        }
        self.view
            .borrow()
            .is_none()
            .then(|| "it has not reached the directory".to_owned())
    }

    /// Group 0 is among them only if it has a problem.
    fn own_reports(&self, only: Option<RaftGroupId>) -> BTreeMap<RaftGroupId, Report> {
        let mut reports = BTreeMap::new();
        for (group, local) in guard(&self.replicas)
            .iter()
            .filter(|(group, _)| only.is_none_or(|only| only == **group))
        {
            let report = match &local.client {
                Some(client) => local.report.clone().with(&client.handle),
                None => local.report.clone(),
            };
            reports.insert(*group, report);
        }
        if let Some(problem) = self.directory_problem() {
            reports.insert(
                RaftGroupId::METADATA,
                Report::new(None, Health::Absent, Some(problem)),
            );
        }
        reports
    }

    /// The running replica of this generation, or of the one that takes commands.
    pub(super) fn client(
        &self,
        group: RaftGroupId,
        generation: Option<Generation>,
    ) -> Option<RaftClient> {
        let replicas = guard(&self.replicas);
        let local = replicas.get(&group).filter(|it| {
            it.report.label.is_some_and(|label| {
                generation.map_or(label.is_serving, |wanted| wanted == label.generation)
            })
        })?;
        local.client.clone()
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        host: &NodeName,
        request: Request,
    ) -> Result<T, RpcError> {
        let request = RpcRequest {
            kind: RpcKind::RAFT_HOST,
            lane: Lane::Rpc,
            meta: encode_request(RaftGroupId::METADATA, &request)?,
            body: Bytes::new(),
            deadline: DEADLINE,
        };
        let response = self.rpc.call(host, request).await?;
        wire::decode(VERSION, &response.body, usize::MAX)
            .map_err(|error| RpcError::Malformed(error.to_string()))
    }

    pub(super) async fn survey(&self, hosts: Hosts, only: Option<RaftGroupId>) -> Survey {
        let asked = Vec::from_iter(
            hosts
                .iter()
                .map(|host| self.ask(host, Request::Reports(only))),
        );
        let answers = join_all(asked)
            .await
            .into_iter()
            .map(|answer| answer.map_err(|error| error.to_string()));
        hosts.into_iter().zip(answers).collect()
    }

    pub(super) async fn reports(&self, group: RaftGroupId, entry: &Entry) -> Reports {
        let survey = self
            .survey(&entry.holders & &self.hosts(), Some(group))
            .await;
        let reports = survey
            .into_iter()
            .filter_map(|(host, all)| Some((host, all.ok()?.remove(&group)?)));
        reports
            .filter(|(_, it)| it.generation() == Some(entry.generation))
            .collect()
    }

    /// Asks the group's holders for its leader, or all hosts for the leader that takes commands.
    pub(super) async fn find_leader(
        &self,
        group: RaftGroupId,
        entry: Option<&Entry>,
    ) -> Option<Leadership> {
        let hosts = entry.map_or_else(|| self.hosts(), |it| it.holders.clone());
        let request = Request::Leadership(group, entry.map(|it| it.generation));
        let mut asked =
            FuturesUnordered::from_iter(hosts.iter().map(|host| self.ask(host, request)));
        while let Some(answer) = asked.next().await {
            if let Ok(Some(leadership)) = answer {
                return Some(leadership);
            }
        }
        None
    }
}

impl RpcHandler for Core {
    fn handle(&self, _: &PeerIdentity, request: RpcRequest) -> Reply {
        match decode_request(&request) {
            Err(error) => Reply::Now(Err(error)),
            Ok(Request::Reports(only)) => Reply::Now(respond(&self.own_reports(only))),
            Ok(Request::Leadership(group, generation)) => {
                let client = self.client(group, generation);
                Reply::Later(Box::pin(async { respond(&leadership(client).await) }))
            }
        }
    }
}

impl Registry for Core {
    fn holders(&self, group: RaftGroupId) -> BTreeMap<NodeName, Address> {
        let view = self.view.borrow().clone();
        // Until the host has the directory, any other may hold the group.
        let holds = |name: &NodeName| {
            view.as_ref()
                .is_none_or(|it| it.entry(group).is_some_and(|it| it.holders.contains(name)))
        };
        self.members()
            .filter(|it| holds(&it.name))
            .map(|it| (it.name, it.address))
            .collect()
    }
}
