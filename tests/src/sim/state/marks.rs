//! Coverage marks: situations that some seeds must reach, or the simulation proves nothing about
//! them.

/// A situation that a run has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// An ISR shrank to one replica.
    AloneInSync,
    /// A partition had no leader.
    Leaderless,
    /// A replica outside the ISR was eligible to lead (KIP-966).
    Eligible,
    /// A replica rejoined an ISR.
    Joined,
    /// The controller asked the brokers for their log ends, to recover a partition (KIP-966).
    LogsClaimed,
    /// A partition without electable replicas got a leader again.
    Recovered,
    /// A Raft snapshot was delivered.
    SnapshotSent,
    /// A follower truncated its log.
    LogCut,
    /// Writes were refused because the ISR was too small.
    TooFewInSync,
    /// A write was appended and timed out.
    WriteTimedOut,
    /// A new leader did not know its high watermark yet (KIP-207).
    EndNotKnown,
    /// A consumer read records from a follower (KIP-392).
    FollowerRead,
    /// A client knew an older leader epoch (KIP-320).
    ClientFenced,
    /// A log failed and went offline.
    LogOffline,
    /// A node stopped on a fatal error and was restarted.
    NodeGaveUp,
    /// A start failed.
    StartFailed,
    /// A node lost power during a commit.
    PowerLostInCommit,
    /// A node lost power just after receiving a snapshot.
    PowerLostOnSnapshot,
    /// A node came back without its logs.
    LogsWiped,
    /// The controller was replaced.
    ControllerReplaced,
    /// Clocks of nodes were moved.
    ClockMoved,
    /// A write with acks=0 or acks=1 was acknowledged.
    LooseAck,
    /// A topic was deleted.
    TopicDeleted,
    /// The replicas of a topic were reassigned.
    Reassigned,
    /// A preferred leader was elected.
    PreferredLeader,
    /// A group's offset was committed.
    OffsetCommitted,
    /// A process was paused.
    Paused,
    /// The controller was paused until it was replaced, and still considered itself the leader when
    /// it resumed.
    WokeDeposed,
    /// A group member received a new assignment through the consumer protocol.
    GroupRebalanced,
    /// A rebalance of the classic protocol completed with an assignment.
    ClassicRound,
    /// A group member was fenced.
    MemberFenced,
    /// A member committed an offset.
    MemberCommitted,
    /// A member's commit was refused.
    CommitFenced,
    /// A bit of a stored log was flipped.
    BitFlipped,
    /// A corrupt log was rebuilt.
    DamageHealed,
    /// A node registered another address than before.
    AddressChanged,
    /// A node registered an address that another node had before.
    AddressSwapped,
    /// A second process on a copy of a data directory exited as a clone.
    CloneRefused,
    /// Retention deleted a batch with a missing or wrong timestamp.
    WrongTimestampExpired,
    /// Records of a burst were acknowledged while messages queued on slow links.
    BurstQueued,
    /// A node restarted after a failed sync of its Raft store.
    RaftSyncFailed,
    /// A node restarted after a failed sync of its partition logs.
    LogSyncFailed,
    /// A node lost power after the failed sync of a segment, without a restart in between.
    PowerLostAfterFailedSync,
    /// The log directory or a partition directory went back to an older copy.
    LogsRolledBack,
    /// A node was restored from a backup that is several starts old.
    RestoredAfterRestarts,
    /// A write failed because another program had filled the disk.
    SpaceRefused,
    /// An open failed during a shortage of descriptors.
    DescriptorRefused,
    /// Compaction freed space on a full disk.
    FullDiskCleaned,
    /// A node filled its disk, and the operator enlarged it.
    DiskEnlarged,
    /// An administrative operation succeeded while a node was fenced.
    OperatedWithNodeDown,
    /// An uninitialized node joined.
    NodeJoined,
    /// A node left permanently.
    NodeLeft,
    /// A voter left, and another node became a voter.
    VoterReplaced,
    /// A partition that clients write was reassigned.
    RecordsMoved,
    /// A cleaning of a compacted log completed.
    LogCleaned,
    /// A cleaning ended early because its key map was full.
    KeyMapFull,
    /// A replica dropped the tombstone of a deleted key.
    TombstoneDropped,
    /// A replica that had missed a tombstone discarded its log.
    MissedTombstones,
    /// A producer committed a transaction with protocol V1.
    CommittedWithV1,
    /// A producer committed a transaction with protocol V2 (KIP-890).
    CommittedWithV2,
    /// A producer learned that its transaction was aborted.
    Aborted,
    /// The commit of a stalled producer was refused.
    TransactionTimedOut,
    /// A commit was refused after an operator's abort.
    AbortedByOperator,
    /// A producer that had a successor could not finish its transaction.
    ZombieFenced,
    /// A processor waited for a staged offset (KIP-447).
    UnstableOffset,
    /// A copy of a batch arrived during a later transaction.
    DelayedProduce,
    /// A copy of an EndTxn arrived during a later transaction, and was refused.
    DelayedEndRefused,
    /// A fetch listed an aborted transaction.
    AbortedRecordsSkipped,
    /// DeleteRecords passed the last stable offset.
    OpenRecordsDeleted,
    /// Retention deleted transactional records.
    TransactionExpired,
    /// A topic was deleted while it was part of an open transaction.
    EnlistedTopicDeleted,
    /// A link was promoted during the faults.
    Promoted,
    /// A link failed over during the faults.
    FailedOver,
    /// A failover aborted a transaction of the source.
    AbortedAtFailover,
    /// A mirror set aside records that its source had lost.
    DivergedCopyResynced,
    /// A compacted mirror was copied again, because it may have missed tombstones.
    StaleCopyResynced,
    /// A failover went back to the point at which transactions are whole.
    FailedOverAtCut,
    /// One topic was promoted, lost its beginning, and became a mirror again.
    PromotionCalledOff,
    /// A consumer received records that were only in the bucket.
    ReadFromBucket,
    /// A backup was pruned during the faults.
    BackupPruned,
    /// A backup other than the last one was restored.
    EarlierBackupRestored,
    /// A restored cluster served records from the folder of the destroyed one.
    HistoryReadInPlace,
    /// A node was killed while a restore was downloading.
    KilledDuringDownload,
    /// A backup was cancelled during the faults.
    BackupCancelled,
    /// Records were deleted for clients, and stayed for a backup.
    DeletionDeferred,
    /// A backup kept its cut while its coordinator was killed.
    BackupResumed,
    /// A backup failed because a topic was deleted.
    BackupLostItsTopic,
    /// A restore skipped a lost object.
    LossAccepted,
    /// An unclean election lost the marker of a tiered transaction.
    TieredMarkerLost,
    /// The balancer began to replace a replica.
    RepairBegun,
    /// All nodes of a rack went down.
    RackLost,
    /// A node got `backup restore` in the middle of a run.
    NodeRestored,
    /// All running nodes did.
    ClusterRestored,
}

impl Mark {
    /// All marks that a campaign must hit.
    pub const ALL: [Self; 50] = [
        Self::AloneInSync,
        Self::Leaderless,
        Self::Eligible,
        Self::Joined,
        Self::LogsClaimed,
        Self::Recovered,
        Self::SnapshotSent,
        Self::LogCut,
        Self::TooFewInSync,
        Self::WriteTimedOut,
        Self::EndNotKnown,
        Self::FollowerRead,
        Self::ClientFenced,
        Self::LogOffline,
        Self::NodeGaveUp,
        Self::StartFailed,
        Self::PowerLostInCommit,
        Self::PowerLostOnSnapshot,
        Self::LogsWiped,
        Self::ControllerReplaced,
        Self::ClockMoved,
        Self::LooseAck,
        Self::TopicDeleted,
        Self::Reassigned,
        Self::PreferredLeader,
        Self::OffsetCommitted,
        Self::Paused,
        Self::WokeDeposed,
        Self::GroupRebalanced,
        Self::ClassicRound,
        Self::MemberFenced,
        Self::MemberCommitted,
        Self::CommitFenced,
        Self::BitFlipped,
        Self::DamageHealed,
        Self::AddressChanged,
        Self::AddressSwapped,
        Self::CloneRefused,
        Self::WrongTimestampExpired,
        Self::BurstQueued,
        Self::RaftSyncFailed,
        Self::LogSyncFailed,
        Self::PowerLostAfterFailedSync,
        Self::LogsRolledBack,
        Self::RestoredAfterRestarts,
        Self::SpaceRefused,
        Self::DescriptorRefused,
        Self::FullDiskCleaned,
        Self::DiskEnlarged,
        Self::OperatedWithNodeDown,
    ];

    /// The additional marks that a campaign with membership changes must hit.
    pub const OF_MEMBERS: [Self; 3] = [Self::NodeJoined, Self::NodeLeft, Self::VoterReplaced];

    /// The marks that a campaign with compacted topics must hit, instead of [`Self::ALL`].
    pub const OF_COMPACTION: [Self; 4] = [
        Self::LogCleaned,
        Self::KeyMapFull,
        Self::TombstoneDropped,
        Self::MissedTombstones,
    ];

    /// The marks that a campaign with transactions must hit, instead of [`Self::ALL`].
    pub const OF_TRANSACTIONS: [Self; 15] = [
        Self::CommittedWithV1,
        Self::CommittedWithV2,
        Self::Aborted,
        Self::TransactionTimedOut,
        Self::AbortedByOperator,
        Self::ZombieFenced,
        Self::UnstableOffset,
        Self::DelayedProduce,
        Self::DelayedEndRefused,
        Self::AbortedRecordsSkipped,
        Self::OpenRecordsDeleted,
        Self::TransactionExpired,
        Self::EnlistedTopicDeleted,
        Self::FollowerRead,
        Self::LogCleaned,
    ];

    /// The marks that a campaign with mirrors must hit, instead of [`Self::ALL`].
    pub const OF_MIRRORS: [Self; 7] = [
        Self::Promoted,
        Self::FailedOver,
        Self::AbortedAtFailover,
        Self::DivergedCopyResynced,
        Self::StaleCopyResynced,
        Self::FailedOverAtCut,
        Self::PromotionCalledOff,
    ];

    /// The marks that a campaign with a bucket must hit, instead of [`Self::ALL`].
    pub const OF_BUCKETS: [Self; 11] = [
        Self::ReadFromBucket,
        Self::BackupPruned,
        Self::EarlierBackupRestored,
        Self::HistoryReadInPlace,
        Self::KilledDuringDownload,
        Self::BackupCancelled,
        Self::DeletionDeferred,
        Self::BackupResumed,
        Self::BackupLostItsTopic,
        Self::LossAccepted,
        Self::TieredMarkerLost,
    ];

    /// The marks that a campaign with drawn features must hit, instead of [`Self::ALL`].
    pub const OF_MIXES: [Self; 10] = [
        Self::LogCleaned,
        Self::ReadFromBucket,
        Self::EarlierBackupRestored,
        Self::FailedOver,
        Self::RepairBegun,
        Self::RackLost,
        Self::NodeRestored,
        Self::ClusterRestored,
        Self::RecordsMoved,
        Self::NodeJoined,
    ];

    /// Its name among the counters of a run.
    pub fn counter(self) -> String {
        format!("mark: {self:?}")
    }
}
