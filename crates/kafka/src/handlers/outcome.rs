//! How a request ended, and whose fault an error is.

use std::fmt::Display;

use kafka_protocol::ResponseError as Kafka;
use rivven_coordinator::consumer_groups::GroupError;
use rivven_coordinator::reports::Blame;

use super::authorized::Refused;

/// How a request ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The response has no error code.
    Ok,
    /// The response has an error code that says nothing about the cluster's health.
    Error,
    /// The response has at least this error code.
    Refused(Box<Cause>),
}

/// The gravest error of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cause {
    pub(crate) code: i16,
    pub(crate) blame: Blame,
    /// The topic, group or transactional id. It may be empty, like `detail`.
    pub(crate) subject: String,
    pub(crate) detail: String,
}

impl Outcome {
    /// The metric label.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Error | Self::Refused(_) => "error",
        }
    }

    /// The outcome of a request that can fail only through its client's fault. Handlers of all
    /// other requests pass their error codes instead.
    pub(crate) const fn of(failed: bool) -> Self {
        if failed { Self::Error } else { Self::Ok }
    }

    /// The outcome of a response with this code, which may be 0.
    pub(crate) fn of_code(code: i16, subject: &str, detail: &dyn Display) -> Self {
        let mut outcome = Self::Ok;
        outcome.add(code, subject, detail);
        outcome
    }

    /// The outcome of a response with these codes.
    pub(crate) fn of_codes(codes: impl IntoIterator<Item = i16>) -> Self {
        let mut outcome = Self::Ok;
        codes
            .into_iter()
            .for_each(|code| outcome.add(code, "", &""));
        outcome
    }

    /// The outcome of a request to the group coordinator.
    pub(super) fn of_group(error: Option<&GroupError>, group: &str) -> Self {
        error.map_or(Self::Ok, |error| Self::of_code(error.code(), group, error))
    }

    /// The outcome of an admin request with these results.
    pub(super) fn of_results<'a, T: 'a>(
        results: impl IntoIterator<Item = &'a Result<T, Refused>>,
    ) -> Self {
        let mut outcome = Self::Ok;
        for result in results {
            outcome.add_refused(result.as_ref().err());
        }
        outcome
    }

    pub(super) fn add_refused(&mut self, refused: Option<&Refused>) {
        if let Some(refused) = refused {
            self.add(refused.code, "", &refused.message);
        }
    }

    /// Records the error code of one more item of the response.
    pub(crate) fn add(&mut self, code: i16, subject: &str, detail: &dyn Display) {
        match (code != 0).then(|| blame(code)) {
            Some(Some(blame)) => self.add_blamed(blame, code, subject, detail),
            Some(None) if *self == Self::Ok => *self = Self::Error,
            _ => {}
        }
    }

    /// Like [`Self::add`], for a code that may be the client's fault or the cluster's.
    pub(crate) fn add_blamed(
        &mut self,
        blame: Blame,
        code: i16,
        subject: &str,
        detail: &dyn Display,
    ) {
        if !matches!(self, Self::Refused(cause) if cause.blame >= blame) {
            *self = Self::Refused(Box::new(Cause {
                code,
                blame,
                subject: subject.to_owned(),
                detail: detail.to_string(),
            }));
        }
    }
}

/// Whose fault an error code is; `None` if it is an ordinary step of a protocol. A code that is not
/// listed counts against the cluster, so a new limit needs no entry.
fn blame(code: i16) -> Option<Blame> {
    let Some(error) = Kafka::try_from_code(code) else {
        return Some(Blame::Cluster);
    };
    Some(match error {
        Kafka::DuplicateSequenceNumber
        | Kafka::ElectionNotNeeded
        | Kafka::FencedMemberEpoch
        | Kafka::FetchSessionIdNotFound
        | Kafka::FetchSessionTopicIdError
        | Kafka::GroupIdNotFound
        | Kafka::IllegalGeneration
        | Kafka::InvalidFetchSessionEpoch
        | Kafka::InvalidShareSessionEpoch
        | Kafka::MemberIdRequired
        | Kafka::NoReassignmentInProgress
        | Kafka::OperationNotAttempted
        | Kafka::RebalanceInProgress
        | Kafka::ShareSessionNotFound
        | Kafka::StaleMemberEpoch
        | Kafka::TopicAlreadyExists
        | Kafka::TransactionalIdNotFound
        | Kafka::UnknownMemberId
        | Kafka::UnstableOffsetCommit => return None,
        Kafka::ClusterAuthorizationFailed
        | Kafka::CorruptMessage
        | Kafka::DuplicateResource
        | Kafka::FencedInstanceId
        | Kafka::GroupAuthorizationFailed
        | Kafka::GroupSubscribedToTopic
        | Kafka::InconsistentGroupProtocol
        | Kafka::InconsistentTopicId
        | Kafka::InvalidConfig
        | Kafka::InvalidGroupId
        | Kafka::InvalidPartitions
        | Kafka::InvalidProducerEpoch
        | Kafka::InvalidProducerIdMapping
        | Kafka::InvalidRecord
        | Kafka::InvalidRecordState
        | Kafka::InvalidRegularExpression
        | Kafka::InvalidReplicaAssignment
        | Kafka::InvalidReplicationFactor
        | Kafka::InvalidRequest
        | Kafka::InvalidRequiredAcks
        | Kafka::InvalidSessionTimeout
        | Kafka::InvalidTimestamp
        | Kafka::InvalidTopicException
        | Kafka::InvalidTransactionTimeout
        | Kafka::InvalidTxnState
        | Kafka::MessageTooLarge
        | Kafka::NonEmptyGroup
        | Kafka::OffsetMetadataTooLarge
        | Kafka::OffsetOutOfRange
        | Kafka::OutOfOrderSequenceNumber
        | Kafka::ProducerFenced
        | Kafka::RecordListTooLarge
        | Kafka::ResourceNotFound
        | Kafka::SecurityDisabled
        | Kafka::ThrottlingQuotaExceeded
        | Kafka::TopicAuthorizationFailed
        | Kafka::TransactionAbortable
        | Kafka::TransactionalIdAuthorizationFailed
        | Kafka::UnacceptableCredential
        | Kafka::UnknownProducerId
        | Kafka::UnknownTopicId
        | Kafka::UnknownTopicOrPartition
        | Kafka::UnreleasedInstanceId
        | Kafka::UnsupportedAssignor
        | Kafka::UnsupportedCompressionType
        | Kafka::UnsupportedForMessageFormat
        | Kafka::UnsupportedVersion => Blame::Client,
        Kafka::ConcurrentTransactions => Blame::Transient,
        _ if error.is_retriable() => Blame::Transient,
        _ => Blame::Cluster,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gravest_code_is_kept_and_an_unlisted_one_is_the_fault_of_the_cluster() {
        let kept = |codes: &[i16]| match Outcome::of_codes(codes.iter().copied()) {
            Outcome::Refused(cause) => Ok((cause.code, cause.blame)),
            other => Err(other.name()),
        };
        assert_eq!(kept(&[0, 0]), Err("ok"));
        assert_eq!(kept(&[0, Kafka::RebalanceInProgress.code()]), Err("error"));
        assert_eq!(kept(&[27, 29, 0]), Ok((29, Blame::Client)));
        assert_eq!(kept(&[29, 6, 3]), Ok((6, Blame::Transient)));
        assert_eq!(kept(&[6, 81, 6]), Ok((81, Blame::Cluster)));
        assert_eq!(kept(&[9_999]), Ok((9_999, Blame::Cluster)));
    }
}
