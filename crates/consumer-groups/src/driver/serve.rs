//! Serves the requests of [`GroupMember`]s.

use rivven_core_types::{BoxFuture, LogIndex, PartitionId};

use super::ConsumerCoordinator;
use crate::command::{Heartbeat, Op};
use crate::coordinator::{HeartbeatAnswer, Request, Response};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::GroupId;
use crate::member::connection::{AssignedTopic, Call, Failure, HeartbeatReply, Reply};
use crate::member::{
    GroupConnection, GroupMember, MemberError, MemberRequest, MemberResponse, TopicPartition,
};

impl ConsumerCoordinator {
    /// Joins `group` as a new member that subscribes to `topics`, with default settings.
    ///
    /// The member talks only to this coordinator. [`GroupMember::builder`] offers other settings and
    /// connections.
    ///
    /// # Errors
    /// As [`GroupMemberBuilder::join`](crate::GroupMemberBuilder::join).
    pub async fn join(
        &self,
        group: impl AsRef<str>,
        topics: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<GroupMember, MemberError> {
        GroupMember::builder(group, topics).join(self.clone()).await
    }

    /// Serves a request that a [`GroupConnection`] has forwarded.
    ///
    /// A coordinator that does not lead responds with [`GroupError::NotCoordinator`].
    pub async fn serve(&self, request: MemberRequest) -> MemberResponse {
        let result = match request.0 {
            Call::Heartbeat(heartbeat) => self.serve_heartbeat(heartbeat).await,
            Call::Commit { group, by, offsets } => {
                let commit = Request::Propose(Op::Commit { group, by, offsets });
                match self.call(commit).await {
                    Response::Done(done) => done.map(|()| Reply::Committed(self.state().applied())),
                    _ => Err(GroupError::NotAvailable),
                }
            }
            Call::Fetch {
                group,
                partitions,
                seen,
            } => self.serve_fetch(&group, &partitions, seen),
        };
        MemberResponse(result.map_err(|error| self.with_cause(error)))
    }

    async fn serve_heartbeat(&self, heartbeat: Box<Heartbeat>) -> Result<Reply, GroupError> {
        if heartbeat.epoch == Epoch::JOIN {
            let valid = self.inner.ports.topics.validate();
            valid.map_err(GroupError::InvalidRequest)?;
        }
        let group = heartbeat.group.clone();
        match self.call(Request::Heartbeat(heartbeat)).await {
            Response::Heartbeat(answer) => self.heartbeat_reply(&group, answer?),
            _ => Err(GroupError::NotAvailable),
        }
    }

    /// Adds topic names to a heartbeat response, and the assignment if the coordinator omitted it
    /// as unchanged.
    fn heartbeat_reply(
        &self,
        group: &GroupId,
        answer: HeartbeatAnswer,
    ) -> Result<Reply, GroupError> {
        let state = self.state();
        let assignment = match answer.assignment {
            None if answer.epoch > Epoch::JOIN => {
                let group = state.group(group).and_then(|group| group.consumer());
                let member = group.and_then(|group| group.member(&answer.member));
                let member = member.filter(|member| member.epoch == answer.epoch);
                member.ok_or(GroupError::Superseded)?.assigned.clone()
            }
            assignment => assignment.unwrap_or_default(),
        };
        let catalog = &self.inner.ports.topics;
        let topics = assignment.by_topic().into_iter();
        let topics = topics.map(|(id, partitions)| AssignedTopic {
            id,
            name: catalog.by_id(id).map(|topic| topic.name),
            partitions,
        });
        let session_timeout = catalog.overrides(group).session_timeout;
        let session_timeout = session_timeout.unwrap_or(self.inner.session_timeout);
        Ok(Reply::Heartbeat(HeartbeatReply {
            epoch: answer.epoch,
            interval_ms: answer.interval_ms,
            session_timeout_ms: u32::try_from(session_timeout.as_millis()).unwrap_or(u32::MAX),
            applied: state.applied(),
            topics: topics.collect(),
        }))
    }

    fn serve_fetch(
        &self,
        group: &GroupId,
        partitions: &[TopicPartition],
        seen: LogIndex,
    ) -> Result<Reply, GroupError> {
        let is_leading = self.is_leading();
        let state = self.state();
        if !is_leading || state.applied() < seen {
            return Err(GroupError::NotCoordinator);
        }
        let group = state.group(group);
        let offset = |partition: &TopicPartition| {
            let topic = self.inner.ports.topics.by_name(&partition.topic);
            let Some((group, topic)) = group.zip(topic) else {
                return Ok(None);
            };
            let id = PartitionId::new(topic.id, partition.partition);
            if group.has_staged_offset(&id) {
                return Err(GroupError::UnstableOffset);
            }
            // Kafka clients commit -1 to mean "no offset".
            Ok(group.offset(&id).map(|c| c.offset).filter(|o| *o >= 0))
        };
        let offsets = partitions.iter().map(offset);
        Ok(Reply::Offsets(offsets.collect::<Result<_, _>>()?))
    }

    /// Attaches the last proposal failure to the errors that it can cause.
    fn with_cause(&self, error: GroupError) -> Failure {
        let cause = match error {
            GroupError::LoadInProgress | GroupError::NotCoordinator => self.last_proposal_error(),
            _ => None,
        };
        let group = self.inner.driver.raft_group();
        let cause = cause.map(|cause| format!("a proposal to Raft group {group} failed: {cause}"));
        Failure { error, cause }
    }
}

impl GroupConnection for ConsumerCoordinator {
    fn send(&self, request: MemberRequest) -> BoxFuture<'static, MemberResponse> {
        let coordinator = self.clone();
        Box::pin(async move { coordinator.serve(request).await })
    }
}
