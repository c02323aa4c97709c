//! The cause of each finding, with its meaning and its advice.
//!
//! `rivven-node explain` prints these texts, and docs/reference/findings.md is generated from them. The
//! advice must be enough without the manual.

use serde::{Deserialize, Serialize};

use super::explanation::{Explanation, causes};

causes! {
    /// Two nodes cannot authenticate each other, because their secrets or security modes differ.
    WrongSecret = "wrong_secret", [
        "Give all nodes the same secret and the same `security.mode`, or finish the rotation that is in progress.",
        "The other nodes do not list a new node that they have never admitted. To see its findings, run `rivven-node \
         status --admin` with that node's address.",
    ], see "operate/security.md";
    /// A handshake between two nodes fails for a reason other than the secret.
    ///
    /// The finding quotes the reason.
    PeerRejected = "peer_rejected", [
        "If a certificate has expired or is not trusted, replace it.",
        "If the node has the data directory of another cluster, correct its `data_dir` or its `seeds`.",
        "If another node responds at the address, correct the advertised cluster address.",
        "If the nodes have no protocol version in common, run the same build on both.",
    ], see "operate/certificates.md";
    /// This node has not joined a cluster yet.
    ///
    /// The finding names what the node waits for.
    NotJoined = "not_joined", [
        "For a new cluster, start all its initial members. It forms only when all of them run.",
        "For a node that joins an existing cluster, make sure that it reaches at least one of its `seeds`.",
    ], see "operate/operations.md";
    /// This node cannot confirm its metadata with a majority of the voters.
    ///
    /// Without a majority, no leader is elected, no topic is created and no offset is committed.
    QuorumLost = "quorum_lost", [
        "If the other voters are down, start them. If their disks are lost, recover the cluster with `rivven-node \
         cluster recover-quorum`.",
        "If the other voters run and this node does not reach them, fix this node's network.",
        "If this node reaches a majority, an election or a catch-up is in progress. Wait for it. If it does not end, \
         check the voters' disks and CPU.",
    ], see "operate/disaster-recovery.md";
    /// A node refuses connections to its cluster address, or its host cannot be reached.
    NodeDown = "node_down", [
        "Start the node, or fix the network. If the node exits again, the last line of its log says why.",
        "If its disk is lost, run `rivven-node node remove NAME`. Then start a node with the same name and an \
         empty data directory, which takes over the replicas.",
    ], see "operate/troubleshooting.md#the-node-exits";
    /// A node's host accepts connections, but the node has not responded for 2 s.
    ///
    /// The process is stopped, its container is frozen, or it is short of memory or CPU. A dead node behind a TCP proxy
    /// looks the same.
    NodePaused = "node_paused", [
        "Resume or restart the node.",
    ];
    /// A node refuses records, because its free disk space is below `replication.disk_reserve_bytes`.
    ///
    /// The node resumes without a restart once there is space. Any one of these steps frees some.
    DiskFull = "disk_full", [
        "Enlarge the disk, or delete a topic with `rivven-node topic delete TOPIC`.",
        "Keep less of a tiered topic on the disks with `rivven-node topic alter TOPIC --set local.retention.ms=1h`. Its \
         records stay in the bucket, from which the next two steps would delete them.",
        "Delete a topic's old records once with `rivven-node topic delete-records TOPIC --older-than 7d`.",
        "Shorten a topic's retention with `rivven-node topic alter TOPIC --set retention.ms=7d`. For all topics \
         without a retention of their own, run `rivven-node cluster config set retention.ms=7d`. A mirror \
         topic follows its source, so shorten the retention there.",
        "Move a partition away with `rivven-node topic reassign TOPIC N NODE...`. The space returns once the other nodes \
         have copied it.",
    ], see "operate/failure-handling.md";
    /// A node has a failed or corrupt log, a disk that makes no progress, or a failed Raft store.
    StorageFailed = "storage_failed", [
        "Check the disk and the kernel's log. If the disk has failed, repair it without changing its contents, and \
         restart the node.",
        "If a log is corrupt, start the partition's other replicas, so that the node can fetch it again.",
        "If no intact replica exists, stop the node and run `rivven-node debug log salvage`. It gives up only the damaged \
         batches.",
        "Deleting hundreds of gigabytes of one partition at once can look like a stalled disk. Raise \
         `replication.disk_stall_timeout_secs` before you do that.",
    ], see "operate/troubleshooting.md#disk-problems";
    /// A node responds, but it is not an active broker, so it leads no partition.
    ///
    /// That is normal while the node starts or stops.
    NodeFenced = "node_fenced", [
        "If the node is starting or stopping, wait. Otherwise fix the reason that the finding quotes, which the \
         node's log also gives.",
    ], see "reference/messages.md#joining";
    /// The address that a node gives to clients does not lead to that node.
    ///
    /// The finding is critical if two nodes advertise the same address. A loopback address is a warning if the other
    /// nodes advertise none for that listener.
    WrongAdvertisedAddress = "wrong_advertised_address", [
        "Correct `advertised_client_addr`, or the listener's `advertised_addr`, and restart the node.",
        "Behind NAT or a container's port mapping, only clients may be able to reach the address. Nothing is wrong \
         then, and the finding becomes the notice `address_unreachable` once a client has been served there.",
    ];
    /// The certificate that a node shows to other nodes expires within 14 days, or has expired.
    ///
    /// The finding is critical on the last day. The CA's own certificate is not checked.
    CertificateExpiring = "certificate_expiring", [
        "Renew the certificate with `rivven-node security certs --renew`, and put the new files in place. The node reloads \
         them without a restart.",
    ], see "operate/certificates.md";
    /// The nodes differ in their version or their metadata levels, or one is too old to send reports.
    ///
    /// That is expected during a rolling upgrade.
    VersionSkew = "version_skew", [
        "Finish the upgrade, one node at a time.",
    ], see "operate/upgrading.md";
    /// A replica has committed records that its leader lacks, and no unclean election explains that.
    ///
    /// A log was rolled back. The leader normally resigns, and the finding ends within seconds. If it lasts, the leader
    /// has committed other records at the same offsets. The replica then keeps its log and stays outside the ISR.
    LogConflict = "log_conflict", [
        "Stop the node that the finding names. Move the directory that the finding names out of the data directory.",
        "Start the node again. It copies the leader's log.",
        "Print the moved records with `rivven-node debug log dump DIR --committed --offset N`, where N is the first offset in the \
         finding. Produce again those that you need.",
    ];
    /// Partitions have no leader, so they serve no reads or writes.
    PartitionOffline = "partition_offline", [
        "Start the nodes that hold their replicas. `rivven-node topic describe TOPIC` lists them.",
        "If those replicas are lost and you accept the loss of records, run `rivven-node topic elect-unclean TOPIC`.",
    ], see "operate/troubleshooting.md#an-unclean-election";
    /// Partitions have fewer in-sync replicas than `min.insync.replicas`, so writes with `acks=all` fail.
    UnderMinIsr = "under_min_isr", [
        "Bring back the missing replicas. `rivven-node topic describe TOPIC` lists them.",
    ];
    /// Partitions have replicas outside the ISR.
    ///
    /// A replica that a reassignment is still copying does not count.
    UnderReplicated = "under_replicated", [
        "After a restart, wait for the replica to catch up. If it does not, check its node's disk and network.",
        "If the replica was on a node that has been removed, run `rivven-node balancer run` to replace it now.",
    ];
    /// The lag of a consumer group has grown for at least 30 s.
    ///
    /// The lag is the number of records between the committed offsets and the high watermarks. A large lag that is
    /// steady or falling is not reported. Neither is the lag of a group that has read up to an open transaction.
    ConsumerLagGrowing = "consumer_lag_growing", [
        "Run `rivven-node group describe GROUP` to see the group's members, rate, last commit and rebalances.",
        "If the group has no members, start its consumers. Delete the group if it is no longer used.",
        "If it has many rebalances, members keep leaving. Look for crashes, and for work that takes longer than \
         `max.poll.interval.ms`.",
        "If its last commit is old, a consumer hangs or does not commit. Read that consumer's log.",
        "If its rate is steady, the consumers are too slow. Add consumers, up to the number of partitions.",
    ], see "use/consumer-groups.md";
    /// The latest cleaning of a compacted log has failed, or a log has waited over an hour for the cleaner.
    ///
    /// Such a log keeps growing. The finding names the log and the reason.
    CleanerBehind = "cleaner_behind", [
        "If the disk lacks space for the records that remain of a segment, free that much.",
        "If the cleaner is slow, raise `replication.cleaner_io_max_bytes_per_second`.",
        "If the metric `rivven_isr_cleanings_total` rises with the result `key_map_full`, raise \
         `replication.cleaner_dedupe_buffer_bytes`.",
    ], see "use/topics.md";
    /// A node cannot delete or set aside the log of a deleted topic or a moved replica.
    ///
    /// The finding quotes the error.
    LogRemovalFailing = "log_removal_failing", [
        "Fix the disk or the permissions of the data directory. The node retries by itself.",
    ];
    /// A notice: a node has logs that the metadata does not account for.
    ///
    /// The node has moved them to `logs/set-aside` in its data directory. It deletes such a log only if you later
    /// delete its topic. The notice ends within a minute after the directory is gone.
    LogsSetAside = "logs_set_aside", [
        "If the topic was deleted or the replica moved while the node was down, delete the directory. That case \
         arises only below metadata level 6.",
        "If the node was started with an older `raft` directory by mistake, stop it, put the right one back, and \
         start it.",
        "If the metadata was restored from a backup that is older than the logs, read the records with `rivven-node \
         debug log dump DIR`. Then delete the directory.",
        "If the replica was moved and an unclean election followed, read the lost records in the same way. Then \
         delete the directory.",
        "Never move such a directory back into `logs`, because the cluster has gone on without it.",
    ], see "operate/troubleshooting.md#reading-kept-records";
    /// A notice: a node keeps a copy of committed records that an unclean election, or a mirror's resync, reversal or failover, has removed.
    ///
    /// The copy is in `logs/truncated` in the data directory. The node deletes it after 7 days, when the topic is
    /// deleted, or when the disk is full.
    RecordsTruncated = "records_truncated", [
        "Read the copy with `rivven-node debug log dump DIR --committed`, and produce again the records that you need. You may then \
         delete the copy.",
    ], see "operate/troubleshooting.md#reading-kept-records";
    /// A notice: the nodes differ in `access.acls`, so a client's rights depend on the node that it asks.
    AclMismatch = "acl_mismatch", [
        "Give all nodes the same `access` section, and finish the rolling restart.",
    ], see "operate/users-and-acls.md";
    /// A notice: other hosts can use a Kafka listener or an admin port without authentication.
    OpenPort = "open_port", [
        "Use a listener with `protocol: sasl_ssl` and set `admin.login`, or keep the ports on a trusted network.",
    ], see "operate/security.md";
    /// A notice: a certificate that a node shows to clients expires within 14 days, or has expired.
    ///
    /// If other nodes see the same certificate, `certificate_expiring` reports it instead.
    ClientCertificateExpiring = "client_certificate_expiring", [
        "Replace the certificate and key files. The node reloads them without a restart.",
    ], see "operate/certificates.md";
    /// A node lacks a listener that other nodes have, or has it with other settings.
    ///
    /// The nodes compare the protocol, the SASL mechanisms, the client CAs and the mapping rules. Clients of that
    /// listener cannot use the node's partitions. The finding is critical if the protocol differs, or if clients use a
    /// listener that a node lacks.
    ListenerMismatch = "listener_mismatch", [
        "Give all nodes the same `listeners`, or finish the rolling change.",
    ];
    /// Clients may refuse the certificate of a listener.
    ///
    /// The certificate does not name the advertised host, has expired, or is not meant for servers. If clients are
    /// served all the same, the finding becomes a notice.
    ///
    /// The finding is a warning if the certificate has another CA or chain than the one that it replaced, or than those
    /// of the other nodes.
    WrongCertificate = "wrong_certificate", [
        "Replace the certificate with one that names the advertised host and that the clients trust.",
        "If you have changed the CA on purpose, run `rivven-node status --probe`. The warning ends once a new client \
         has been served by that listener.",
    ], see "operate/certificates.md";
    /// A node refuses connections or requests.
    ///
    /// The finding quotes the error and the limit. It ends at most 30 s after the last refusal, or after the end of a
    /// quota's pause.
    RequestsRefused = "requests_refused", [
        "If it names a limit on connections, partitions or group state, or a quota, raise that limit or reduce the \
         load.",
        "If a client that was served before is now refused, undo the change to its password, its ACLs or its topic.",
        "If every token is refused, check `oauth.issuer`, `oauth.audience` and the provider's keys.",
        "If the cluster has no user and a SASL listener takes only passwords, set `access.admin_user_file`.",
        "If requests time out or partitions lack a leader, fix the other findings first.",
    ], see "internals/diagnosis.md#refused-requests";
    /// A node's configuration, or a file that it names, has changed so that the node could not start again.
    ///
    /// The node checks the files every 5 s.
    RestartWouldFail = "restart_would_fail", [
        "Correct what the finding quotes before the node restarts. `rivven-node --config FILE --check` lists every \
         problem.",
    ];
    /// A background job of a node keeps failing, or the node has logged an error or a panic.
    ///
    /// The finding names the job and its error, or quotes the log line even if `RUST_LOG` hides it.
    JobFailing = "job_failing", [
        "Remove the cause that it names. The finding ends by itself once the failures stop.",
        "A job that has panicked starts again by itself. Report the panic, which is in the node's log, as a bug.",
        "If a reload of secrets or certificates has failed, correct the file. The finding lasts until a reload \
         succeeds.",
    ], see "operate/troubleshooting.md#the-node-keeps-running";
    /// For 15 s, SWIM on one node has not seen another node as alive, although that node responds.
    ///
    /// A short pause may then get that node fenced.
    GossipFailing = "gossip_failing", [
        "Let UDP through between the cluster addresses, and give all nodes the same gossip secret.",
    ];
    /// The nodes differ in a setting that must be equal on all of them.
    ///
    /// They compare the values that they run with, including defaults. They send no secrets or paths, and the super
    /// users only as a hash.
    SettingsDiffer = "settings_differ", [
        "Correct the node that the finding names and restart it, or finish the rolling change.",
    ], see "operate/configuration.md#keys-that-must-be-equal";
    /// A repair, a drain or a reassignment makes no progress.
    ///
    /// The finding says why.
    MoveStuck = "move_stuck", [
        "If a disk lacks space, add a node, enlarge the disk or delete records. The move then goes on by itself.",
        "If too few nodes or racks can take the replicas, add a node or lower the replication factor. To give up a \
         drain, run `rivven-node node drain NODE --stop`.",
        "If the new replica's node is not active or was removed, start it, or cancel the move with `rivven-node \
         topic reassign TOPIC PARTITION --cancel`.",
        "If the new replicas have not gained on their leaders for 30 s, raise the replication throttle or free disk \
         space.",
    ], see "operate/operations.md";
    /// A group's committed offset lies outside the log, so the group skips records.
    ///
    /// If the offset is before the start of the log, records were deleted before the group read them. If it is beyond
    /// the end, as after a restore, the group will skip new records up to that offset. The finding, `group list` and
    /// `group describe` give the number of records.
    OffsetOutOfRange = "offset_out_of_range", [
        "Choose where the group continues with `rivven-node group reset`, or delete the group. The finding also ends \
         when a consumer resets its own position and commits.",
    ], see "use/consumer-groups.md";
    /// A notice: clients reach an advertised address, but its own node does not.
    AddressUnreachable = "address_unreachable", [
        "Do nothing if the node is behind NAT or a port mapping. Otherwise check the address.",
    ];
    /// A notice: for 10 s, a client has kept sending requests that are wrong or not allowed.
    ///
    /// Examples are a wrong password, a missing right, an unknown topic and a batch that is too large.
    ClientErrors = "client_errors", [
        "Correct the client, or grant it the right that it lacks.",
    ], see "internals/diagnosis.md#refused-requests";
    /// A transaction was committed or aborted at least 5 s ago, and a partition still lacks its marker.
    ///
    /// Consumers with `read_committed` wait at that partition, and so does the producer's next transaction. The outcome
    /// cannot change.
    TransactionMarkersStuck(36) = "transaction_markers_stuck", [
        "Give the partition a leader and enough in-sync replicas, since it is usually offline or under min ISR. The \
         coordinator retries until the partition takes the marker or its topic is deleted.",
    ], see "use/transactions.md";
    /// A transaction stays open for minutes or past its timeout, and consumers wait for it.
    ///
    /// Consumers with `read_committed` stop at the first record of an open transaction. The finding names the oldest
    /// such transaction, its producer, its partitions, and the command that aborts it. `rivven-node transaction
    /// describe --topic TOPIC` also shows younger transactions.
    TransactionBlocking = "transaction_blocking", [
        "If it has been open for 3 minutes and is within its timeout, its application has stopped or hangs. Restart \
         the application, or wait for the timeout.",
        "Abort it only if the application is gone for good. Flink commits a checkpoint's transactions after its \
         restart, so aborting one of those loses its records.",
        "If it is 5 s past its timeout, no coordinator can abort it, and the finding is critical. Restore the quorum.",
        "If the coordinator does not report it, the finding is also critical. Either no voter responds, or it is an \
         orphan that its leader cannot abort. Restore the quorum and the partition's ISR. Then run `rivven-node \
         transaction abort --topic TOPIC --partition N --producer-id N`.",
        "If your transactions last 3 minutes by design, pass `--ignore transaction_blocking` to `status`, and \
         lengthen the delay of the alert.",
    ], see "use/transactions.md";
    /// A leader has aborted an open transaction that the coordinator does not know.
    ///
    /// That can follow a restore, `cluster recover-quorum` or an unclean election. Consumers no longer wait, but the
    /// transaction may be committed in other partitions. After a minute the finding becomes a notice, which lasts for a
    /// day.
    OrphanAborted = "orphan_aborted", [
        "Check the application's output. The finding names the latest orphan's partition, producer and first offset, \
         and the node's log names the others.",
        "To read the aborted records, run `rivven-node topic consume TOPIC --partitions N --offset N`.",
    ];
    /// A node has found a corrupt replica, and fetches it again from its leader.
    ///
    /// The finding names the latest partition, and the node's log has the offset. After a minute the finding becomes a
    /// notice, which lasts for a day, even across a restart. A replica that cannot be fetched again stays offline, and
    /// `storage_failed` reports it.
    CorruptionFound = "corruption_found", [
        "Check the node's disk, and replace it if this recurs.",
    ], see "operate/troubleshooting.md#corrupt-logs";
    /// An ordinary topic is named `__consumer_offsets`, so lag monitors see no commits there.
    ///
    /// An older release or an embedding program has created the topic. It keeps its records, but hides the offsets
    /// topic. Committed offsets are not stored in it.
    InternalTopicHidden = "internal_topic_hidden", [
        "Copy its records if you need them. Then run `rivven-node topic delete __consumer_offsets`, and restart the \
         lag monitors.",
    ], see "use/consumer-groups.md";
    /// A notice: no replica of a partition was known to be complete, so the longest log leads.
    ///
    /// All of the last in-sync replicas have returned with shortened or missing logs. The longest log wins even if it
    /// is empty, so committed records may be lost. The notice lasts for a day.
    UncleanRecovery = "unclean_recovery", [
        "After a restore of all nodes the notice is expected, and each partition has what its backups held.",
        "Check the partition against the producers' data.",
        "To find the other partitions, search the controller's log for `recovered from the longest log left`. Each \
         such line has the topic, the new leader, and the partition as `<topic uuid>-<index>`. \
         At most 128 are logged per minute.",
    ], see "operate/failure-handling.md";
    /// A notice: a node has started with logs that were deleted or replaced by an older copy.
    ///
    /// The node fetches what other replicas have. Records that no other replica has are lost.
    LogsRolledBack = "logs_rolled_back", [
        "Unless you changed the node's disk yourself, find out what did.",
    ], see "operate/failure-handling.md";
    /// A node had to stop, because its Raft history differs from that of its group.
    ///
    /// That happens if the nodes run on copies of their data from different times. The finding is a warning while the
    /// node is down, and later a notice.
    HistoryDiffers = "history_differs", [
        "Replace the node, unless you have done so already. Run `rivven-node node remove NAME`, and then \
         start the node with an empty data directory.",
    ], see "operate/disaster-recovery.md";
    /// A share group has given up records that no member has processed.
    ///
    /// The message counts them since the group's offsets were last reset. The finding is a warning for a minute if a
    /// record has reached the delivery limit and the group has no dead-letter topic. In all other cases it is a notice,
    /// which lasts for a day.
    RecordsArchived = "records_archived", [
        "Find out why the workers fail.",
        "If the group has a dead-letter topic, send the records back with `rivven-node group redrive GROUP`.",
        "Otherwise find their offsets in the leader's log. `rivven-node group reset` delivers all records from an \
         offset again.",
    ], see "use/queues.md";
    /// Groups, transactional ids, partitions, users, ACLs or quotas are near the limit at which new ones are refused.
    ///
    /// The finding is a notice from 70 % of the limit, and a warning from 90 %. The message names what takes the most,
    /// with `*` in place of numbers.
    BudgetNearlyFull = "budget_nearly_full", [
        "Delete what is no longer used, or raise the limit on all nodes.",
        "If an application keeps taking new transactional ids, its idle ids expire early. The notice then needs no \
         action.",
    ], see "operate/limits.md";
    /// A node runs, but its disk, its CPU or its network is much slower than those of the others.
    ///
    /// With the balancer's mode `auto`, the node is demoted. It hands over its leaderships, and leaves the ISRs that keep
    /// their min ISR without it. It returns by itself once it has been fast for `balancer.slow.recovery.ms`, which
    /// doubles with each relapse. In the mode `advise`, every write with `acks=all` to its partitions waits for it.
    NodeSlow = "node_slow", [
        "Check what the finding names: the node's disk, the load and the CPU limit of its host, or its network.",
        "If the node cannot be mended, replace it with `rivven-node node retire NODE`.",
        "If the node is meant to be slower than the others, raise the limit with `rivven-node cluster config set \
         balancer.slow.latency.ms=1s`.",
    ], see "operate/balancing.md#slow-nodes";
    /// A notice: the cluster is out of balance, and the balancer does not correct that.
    ///
    /// Its mode is `advise`, it is paused, or no move would help.
    BalancerAdvice = "balancer_advice", [
        "Run `rivven-node balancer` to see the moves. `rivven-node balancer auto` lets it carry them out, and \
         `rivven-node balancer resume` ends a pause.",
        "If a full disk cannot be relieved, add a node, enlarge the disks or shorten the retention.",
        "If one partition makes a node hot, add partitions to its topic or spread its keys more evenly.",
    ], see "operate/balancing.md";
    /// A mirror link has failed to copy something for 15 s.
    ///
    /// The finding quotes the reason. The link keeps trying, and copies all that is not affected.
    MirrorStalled = "mirror_stalled", [
        "Run `rivven-node mirror status LINK` to see all reasons.",
        "If the source is unreachable or refuses the login, mend it or the link's settings file. If a disk is full, \
         make room. The link then goes on by itself.",
        "If a topic or a group is not to be copied, exclude it with `rivven-node mirror change`.",
        "If the source is lost, make the topics writable with `rivven-node mirror failover LINK`.",
    ], see "operate/mirroring.md";
    /// A mirror partition has stopped, because following its source would remove records here.
    ///
    /// Either the source has lost records, or the copy of a compacted topic may have missed deletions. The offsets of
    /// all groups of the link wait meanwhile.
    MirrorNeedsResync = "mirror_needs_resync", [
        "If the source has lost records, this cluster may have the only copy. Read them here, or keep them all with \
         `rivven-node mirror failover LINK`.",
        "To follow the source again, run `rivven-node mirror resync LINK`.",
    ], see "operate/mirroring.md";
    /// The source of a promoted link has got further records, which this cluster lacks.
    MirrorLeftBehind = "mirror_left_behind", [
        "Find the producer that still writes to the source, and move it.",
        "`rivven-node mirror status LINK --json` has the cut-over offsets. Read the source from there, and produce \
         the records again if they are needed.",
        "`rivven-node mirror remove LINK` ends the finding.",
    ], see "operate/mirroring.md";
    /// A notice: a mirror link is paused, or its records or offsets are more than a minute old.
    ///
    /// A failover would lose what it lacks.
    MirrorBehind = "mirror_behind", [
        "Run `rivven-node mirror status LINK`. `rivven-node mirror resume LINK` ends a pause.",
        "If the records are behind, raise the link's `--max-rate`, or its quota at the source.",
        "If only the offsets are behind, end the transaction that is open in the partition that they wait for.",
    ], see "operate/mirroring.md";
    /// For 15 s, a node has not reached the bucket, its uploads or deletions have failed or lagged, or the
    /// store has refused to serve an object.
    ///
    /// Tiered topics keep their new records on the disks meanwhile, and reads of older ones may wait. The finding is
    /// critical if a disk will be full within an hour.
    BucketFailing = "bucket_failing", [
        "Run `rivven-node bucket status` to see the reason on each node.",
        "Mend the bucket, the network or the credentials. The nodes then catch up by themselves.",
        "If the bucket lacks the cluster's marker, correct that node's `bucket` settings.",
        "If the cluster is to do without a bucket, run `rivven-node bucket give-up`.",
    ], see "operate/bucket.md";
    /// An object of a tiered topic or of a backup is missing or damaged.
    ///
    /// A consumer that reaches it waits there. It is never served, and never skipped without your consent.
    BucketDamaged = "bucket_damaged", [
        "If the bucket keeps versions or has a replica, put the object back. The finding then ends by itself.",
        "If the topic is a mirror, `rivven-node mirror status` says how to copy the records again.",
        "Otherwise give up its records with `rivven-node bucket skip TOPIC -p PARTITION --offset OFFSET`.",
        "If the finding names a backup, take a new one. The finding ends when the damaged one is pruned.",
    ], see "operate/bucket.md";
    /// Another copy of this cluster has used the cluster's folder, so nothing is deleted there.
    ///
    /// This is expected after a restore of data directories and after `cluster recover-quorum`. The cluster cannot know that
    /// the original is gone.
    BucketShared = "bucket_shared", [
        "Make sure that no other nodes run on copies of this cluster's data directories.",
        "Then run `rivven-node bucket forget NAME` for each name in the finding.",
    ], see "operate/bucket.md";
    /// The last backup has failed. The earlier ones are intact.
    BackupFailed = "backup_failed", [
        "Mend the cause that the finding quotes. A backup needs the bucket, and a leader for every partition.",
        "Run `rivven-node backup create`. A schedule tries again after a minute.",
    ], see "operate/backups.md";
    /// The newest backup is older than two periods of the schedule.
    BackupTooOld = "backup_too_old", [
        "Run `rivven-node bucket status`. It shows why the last backup has failed, or how far the current one is.",
        "If a backup takes longer than the period, raise that with `rivven-node backup schedule`.",
    ], see "operate/backups.md";
    /// A step of a restore has failed for 15 s. The cluster keeps trying.
    RestoreStalled = "restore_stalled", [
        "Stop the clients that have joined a group or created a topic of the backup. If a disk is full, make room.",
        "If the backup is damaged, run `rivven-node backup restore --accept-loss` to go on without those records.",
        "To restore another backup instead, run `rivven-node backup cancel-restore`. If that was the restore of a whole cluster, then delete the topics that it has left, or use a new cluster.",
    ], see "operate/backups.md";
    /// The loss of one rack would stop the cluster, or the writes to some partitions.
    ///
    /// With only two racks, it is a notice that names the rack with the majority of the votes.
    RackCritical = "rack_critical", [
        "Votes move to another rack by themselves. If they do not, set `raft.voters` to 3, or add nodes to the other \
         racks.",
        "For partitions, run `rivven-node balancer run`. If that moves nothing, give the other racks more space or more nodes.",
        "With two racks, add a node with `weight: 0` in a third one.",
    ], see "operate/zones.md";
    /// A notice: an operator has announced work on a node, so its replicas are not repaired for now.
    NodeInMaintenance = "node_in_maintenance", [
        "When the work is done, run `rivven-node node maintenance NODE --stop`. Otherwise it ends when its time is up.",
    ], see "operate/operations.md";
}
