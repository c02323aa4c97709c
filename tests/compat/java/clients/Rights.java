package clients;

import java.util.*;
import java.util.function.Predicate;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;

/**
 * Sends each request under each set of ACLs. A set has its own user, whose name {@code $} also starts those of its topics
 * and groups. {@code $t}, {@code $doomed} and the group {@code $g} exist; {@code $absent} and the others do not.
 * The transactional id {@code $open} has a transaction with a record in {@code $doomed}.
 */
final class Rights {
    private static final String EVERYTHING = "everything";
    private static final String NOTHING = "nothing";
    private static final String ANONYMOUS = "anonymous";
    private static final String TOPICS = "allow all topic $...;";
    private static final String GROUPS = "allow all group $...;";
    private static final String IDS = "allow all transactional_id $...;";

    /** Those that read come first, because Kafka shows a change only some time after its response. */
    private static final String REQUESTS = """
        Metadata: Metadata {allowAutoTopicCreation:false, includeTopicAuthorizedOperations:true, topics:[{name:'$t'},{name:'$absent'},{name:'FOREIGN'}]}
        Metadata v9: Metadata v9 {allowAutoTopicCreation:false, includeClusterAuthorizedOperations:true, topics:[{name:'$t'}]}
        Metadata by id: Metadata {includeTopicAuthorizedOperations:true, topics:[{name:null, topicId:'ID'},{name:null, topicId:'UNKNOWN'}]}
        all topics: Metadata {topics:null}
        all topics v0: Metadata v0 {topics:[]}
        DescribeTopicPartitions: DescribeTopicPartitions {topics:[{name:'$t'},{name:'$absent'}]}
        DescribeCluster: DescribeCluster {includeClusterAuthorizedOperations:true}
        Fetch: Fetch v12 {topics:[{topic:'$t', partitions:[{partitionMaxBytes:1000},{partition:7}]},{topic:'$absent', partitions:[{}]}]}
        Fetch by id: Fetch {topics:[{topicId:'ID', partitions:[{partitionMaxBytes:1000}]},{topicId:'UNKNOWN', partitions:[{}]}]}
        ListOffsets: ListOffsets {replicaId:-1, timeoutMs:30000, topics:[{name:'$t', partitions:[{timestamp:-1}]},{name:'$absent', partitions:[{timestamp:-1}]}]}
        OffsetForLeaderEpoch: OffsetForLeaderEpoch {replicaId:-1, topics:[{topic:'$t', partitions:[{}]},{topic:'$absent', partitions:[{}]}]}
        DescribeProducers: DescribeProducers {topics:[{name:'$t', partitionIndexes:[0]},{name:'$absent', partitionIndexes:[0]}]}
        DescribeConfigs of topics: DescribeConfigs {resources:[{resourceType:2, resourceName:'$t', configurationKeys:null},{resourceType:2, resourceName:'$absent'}]}
        DescribeConfigs of a broker: DescribeConfigs {resources:[{resourceType:4, resourceName:'1', configurationKeys:null}]}
        DescribeConfigs of a group: DescribeConfigs {resources:[{resourceType:32, resourceName:'$g', configurationKeys:null}]}
        all config resources: ListConfigResources {resourceTypes:[2]}
        DescribeLogDirs: DescribeLogDirs {topics:[{topic:'$t', partitions:[0]}]}
        ListPartitionReassignments: ListPartitionReassignments {topics:null}
        DescribeQuorum: DescribeQuorum {topics:[{topicName:'__cluster_metadata', partitions:[{}]}]}
        DescribeAcls: DescribeAcls {resourceTypeFilter:2, resourceNameFilter:'$none', patternTypeFilter:3, principalFilter:null, hostFilter:null, operation:1, permissionType:1}
        all users: DescribeUserScramCredentials {users:[]}
        DescribeClientQuotas: DescribeClientQuotas {components:[{entityType:'user', match:'$'}]}
        FindCoordinator: FindCoordinator {coordinatorKeys:['$g']}
        FindCoordinator v3: FindCoordinator v3 {key:'$g'}
        all groups: ListGroups {}
        DescribeGroups: DescribeGroups {includeAuthorizedOperations:true, groups:['$g','$absent']}
        OffsetFetch: OffsetFetch v9 {groups:[{groupId:'$g', topics:[{name:'$t', partitionIndexes:[0]},{name:'$absent', partitionIndexes:[0]}]}]}
        OffsetFetch by id: OffsetFetch {groups:[{groupId:'$g', topics:[{topicId:'ID', partitionIndexes:[0]},{topicId:'UNKNOWN', partitionIndexes:[0]}]}]}
        OffsetFetch of all topics: OffsetFetch v9 {groups:[{groupId:'$g', topics:null},{groupId:'FOREIGN', topics:null}]}
        OffsetFetch v1: OffsetFetch v1 {groupId:'$g', topics:[{name:'$t', partitionIndexes:[0]}]}
        OffsetFetch v7: OffsetFetch v7 {groupId:'$g', topics:[{name:'$t', partitionIndexes:[0]}]}
        all transactions: ListTransactions {}
        DescribeTransactions: DescribeTransactions {transactionalIds:['$open','$absent']}
        InitProducerId: InitProducerId {transactionalId:null, transactionTimeoutMs:1000}
        InitProducerId with a transactional id: InitProducerId {transactionalId:'$', transactionTimeoutMs:1000}
        FindCoordinator of a transaction: FindCoordinator {keyType:1, coordinatorKeys:['$']}
        AddPartitionsToTxn: AddPartitionsToTxn v3 {v3AndBelowTransactionalId:'$open', v3AndBelowProducerId:PRODUCER, v3AndBelowTopics:[{name:'$t', partitions:[0]}]}
        AddPartitionsToTxn with an absent topic: AddPartitionsToTxn v3 {v3AndBelowTransactionalId:'$open', v3AndBelowProducerId:PRODUCER,\
            v3AndBelowTopics:[{name:'$t', partitions:[0]},{name:'$absent', partitions:[0]}]}
        AddPartitionsToTxn of a broker: AddPartitionsToTxn {transactions:[{transactionalId:'$open', producerId:PRODUCER, verifyOnly:true, topics:[{name:'$doomed', partitions:[0]}]}]}
        AddOffsetsToTxn: AddOffsetsToTxn {transactionalId:'$open', producerId:PRODUCER, groupId:'$staged'}
        TxnOffsetCommit: TxnOffsetCommit v5 {transactionalId:'$open', producerId:PRODUCER, groupId:'$staged', topics:[{name:'$t', partitions:[{}]},{name:'$absent', partitions:[{}]}]}
        Produce in a transaction: Produce v11 {transactionalId:'$open', acks:-1, timeoutMs:30000, topicData:[{name:'$t', partitionData:[{}]}]}
        WriteTxnMarkers: WriteTxnMarkers v1 {markers:[{producerId:999999, topics:[{name:'$doomed', partitionIndexes:[0]},{name:'$absent', partitionIndexes:[0]}]}]}
        Produce: Produce v11 {acks:-1, timeoutMs:30000, topicData:[{name:'$t', partitionData:[{},{index:7}]},{name:'$absent', partitionData:[{}]}]}
        Produce by id: Produce {acks:-1, timeoutMs:30000, topicData:[{topicId:'ID', partitionData:[{}]},{topicId:'UNKNOWN', partitionData:[{}]}]}
        OffsetCommit: OffsetCommit v9 {groupId:'$g', topics:[{name:'$t', partitions:[{committedOffset:1}]},{name:'$absent', partitions:[{}]}]}
        OffsetCommit by id: OffsetCommit {groupId:'$g', topics:[{topicId:'ID', partitions:[{committedOffset:1}]},{topicId:'UNKNOWN', partitions:[{}]}]}
        JoinGroup: JoinGroup {groupId:'$classic', sessionTimeoutMs:10000, rebalanceTimeoutMs:10000, protocolType:'consumer', protocols:[{name:'range'}]}
        SyncGroup: SyncGroup {groupId:'$g', memberId:'nobody', protocolType:'consumer', protocolName:'range'}
        Heartbeat: Heartbeat {groupId:'$g', memberId:'nobody'}
        LeaveGroup: LeaveGroup {groupId:'$g', members:[{memberId:'nobody'}]}
        ConsumerGroupHeartbeat: ConsumerGroupHeartbeat {groupId:'$new', memberId:'m', rebalanceTimeoutMs:10000, subscribedTopicNames:['$t'], topicPartitions:[]}
        ConsumerGroupHeartbeat with an absent topic: ConsumerGroupHeartbeat {groupId:'$other', memberId:'m', rebalanceTimeoutMs:10000, subscribedTopicNames:['$absent'], topicPartitions:[]}
        ConsumerGroupHeartbeat with a pattern: ConsumerGroupHeartbeat {groupId:'$pattern', memberId:'m', rebalanceTimeoutMs:10000, subscribedTopicRegex:'$t.*', topicPartitions:[]}
        ConsumerGroupDescribe: ConsumerGroupDescribe {includeAuthorizedOperations:true, groupIds:['$g','$absent']}
        ShareGroupHeartbeat: ShareGroupHeartbeat {groupId:'$share', memberId:'m', subscribedTopicNames:['$absent']}
        ShareGroupDescribe: ShareGroupDescribe {groupIds:['$g','$absent']}
        ShareFetch: ShareFetch {groupId:'$share', memberId:'m', maxRecords:1, topics:[{topicId:'ID', partitions:[{partitionIndex:7}]}]}
        ShareAcknowledge: ShareAcknowledge {groupId:'$share', memberId:'m', shareSessionEpoch:1,\
            topics:[{topicId:'ID', partitions:[{partitionIndex:7, acknowledgementBatches:[{acknowledgeTypes:[1]}]}]}]}
        DescribeShareGroupOffsets: DescribeShareGroupOffsets {groups:[{groupId:'$share', topics:[{topicName:'$absent', partitions:[0]}]}]}
        AlterShareGroupOffsets: AlterShareGroupOffsets {groupId:'$queue', topics:[{topicName:'$t', partitions:[{}]}]}
        DeleteShareGroupOffsets: DeleteShareGroupOffsets {groupId:'$queue', topics:[{topicName:'$t'}]}
        OffsetDelete: OffsetDelete {groupId:'$g', topics:[{name:'$t', partitions:[{}]},{name:'$absent', partitions:[{}]}]}
        DeleteGroups: DeleteGroups {groupsNames:['$g','$absent']}
        DeleteRecords: DeleteRecords {timeoutMs:30000, topics:[{name:'$t', partitions:[{offset:1}]},{name:'$absent', partitions:[{}]}]}
        AlterConfigs: AlterConfigs {validateOnly:true, resources:[{resourceType:2, resourceName:'$t'},{resourceType:2, resourceName:'$absent'},\
            {resourceType:4, resourceName:'', configs:[{name:'min.insync.replicas', value:'1'}]}]}
        IncrementalAlterConfigs: IncrementalAlterConfigs {validateOnly:true, resources:[{resourceType:2, resourceName:'$t', configs:[{name:'retention.ms', value:'9999999'}]},\
            {resourceType:32, resourceName:'$g', configs:[{name:'consumer.session.timeout.ms', value:'50000'}]},{resourceType:4, resourceName:'', configs:[{name:'log.retention.ms', value:'9999999'}]}]}
        CreateTopics: CreateTopics {topics:[{name:'$t', numPartitions:1, replicationFactor:1},{name:'$created', numPartitions:1, replicationFactor:1}]}
        CreatePartitions: CreatePartitions {timeoutMs:30000, validateOnly:true, topics:[{name:'$t', count:2, assignments:null},{name:'$absent', count:2, assignments:null}]}
        automatic creation: Metadata {allowAutoTopicCreation:true, topics:[{name:'$auto'}]}
        DeleteTopics: DeleteTopics {timeoutMs:30000, topics:[{name:'$doomed'},{name:'$absent'}]}
        ElectLeaders: ElectLeaders {topicPartitions:[{topic:'$t', partitions:[0]}]}
        AlterPartitionReassignments: AlterPartitionReassignments {topics:[{name:'$t', partitions:[{replicas:[1]}]}]}
        AlterReplicaLogDirs: AlterReplicaLogDirs {dirs:[{path:'/no/such/folder', topics:[{name:'$t', partitions:[0]}]}]}
        UpdateFeatures: UpdateFeatures {validateOnly:true, featureUpdates:[{feature:'group.version', maxVersionLevel:1}]}
        RemoveRaftVoter: RemoveRaftVoter {clusterId:null, voterId:99, voterDirectoryId:'UNKNOWN'}
        UnregisterBroker: UnregisterBroker {brokerId:99}
        CreateAcls: CreateAcls {creations:[{resourceType:2, resourceName:'$x', resourcePatternType:3, principal:'User:x', host:'*', operation:3, permissionType:3}]}
        DeleteAcls: DeleteAcls {filters:[{resourceTypeFilter:2, resourceNameFilter:'$x', patternTypeFilter:3, principalFilter:null, hostFilter:null, operation:1, permissionType:1}]}
        AlterUserScramCredentials: AlterUserScramCredentials {deletions:[{name:'$absent', mechanism:1}]}
        AlterClientQuotas: AlterClientQuotas {validateOnly:true, entries:[{entity:[{entityType:'user', entityName:'$'}], ops:[{key:'producer_byte_rate', value:1e9}]}]}
        EndTxn: EndTxn {transactionalId:'$open', producerId:PRODUCER}
        DeleteTopics by id: DeleteTopics {timeoutMs:30000, topics:[{topicId:'ID'},{topicId:'UNKNOWN'}]}
        """;

    private final Run run;
    /** A topic and a group that only wildcards reach. */
    private final String foreign;
    private final Map<String, String> sets = new LinkedHashMap<>();

    Rights(Run run) {
        this.run = run;
        foreign = run.name("foreign");
        sets.put(NOTHING, "");
        sets.put(EVERYTHING, "allow all topic *; allow all group *; allow all transactional_id *; allow all cluster kafka-cluster");
        for (String operation : "read write create delete alter describe describe_configs alter_configs".split(" ")) {
            sets.put("topic " + operation, GROUPS + IDS + "allow " + operation + " topic $...");
        }
        for (String operation : "read delete describe describe_configs alter_configs".split(" ")) {
            sets.put("group " + operation, TOPICS + IDS + "allow " + operation + " group $...");
        }
        for (String operation : "create alter describe cluster_action describe_configs alter_configs idempotent_write".split(" ")) {
            sets.put("cluster " + operation, "allow " + operation + " cluster kafka-cluster");
        }
        for (String operation : List.of("write", "describe")) {
            sets.put("id " + operation, TOPICS + GROUPS + "allow " + operation + " transactional_id $...");
        }
        sets.put("only ids", IDS);
        sets.put("denied id", TOPICS + GROUPS + IDS + "deny write transactional_id $open");
        sets.put("only groups", GROUPS);
        sets.put("only topics", TOPICS);
        sets.put("literal", "allow all topic $t; allow all group $g; allow all topic $");
        sets.put("wildcard", "allow read topic *; allow read group *");
        // Write on any topic would let every user ask for a producer id.
        sets.put("any user", "allow read topic $... * User:*; allow read group $... * User:*");
        sets.put("denied literal", TOPICS + GROUPS + "deny all topic $t; deny all group $g");
        sets.put("denied prefix", "allow write topic $t; allow read group $g; deny write topic $...; deny read group $...");
        sets.put("denied wildcard", TOPICS + GROUPS + "deny write topic *; deny delete group *");
        sets.put("denied describe", TOPICS + GROUPS + "deny describe topic $...; deny describe group $...");
        sets.put("denied creation", "allow create cluster kafka-cluster; allow describe topic $...; deny create topic $...");
        sets.put("this host", "allow all topic $... 127.0.0.1; allow all group $... 127.0.0.1; deny all topic $... 192.0.2.7");
        sets.put("another host", "allow all topic $... 192.0.2.7; " + GROUPS + "deny all group $... 127.0.0.1");
        sets.put(ANONYMOUS, "allow read topic $... * User:ANONYMOUS; allow describe group $... * User:ANONYMOUS");
    }

    private String user(String set) {
        return run.name(set.replaceAll("[ _]", "-") + "--");
    }

    void all() throws Exception {
        List<String> users = sets.keySet().stream().map(this::user).toList();
        Secure.createUsers(run, users);
        Map<String, String> groups = new HashMap<>(Map.of(foreign, foreign));
        List<String> topics = new ArrayList<>(List.of(foreign));
        for (String set : sets.keySet()) {
            String user = user(set);
            Secure.grant(run, user, sets.get(set).replace("$", user));
            topics.addAll(List.of(user + "t", user + "doomed"));
            groups.put(user + "g", user + "t");
        }
        var created = run.admin.createTopics(topics.stream().map(topic -> new NewTopic(topic, 1, (short) 1)).toList());
        created.all().get();
        run.settle();
        try (var producer = run.producer()) {
            for (var group : groups.entrySet()) {
                producer.send(new ProducerRecord<>(group.getValue(), "v")).get();
                run.admin.alterConsumerGroupOffsets(group.getKey(), Map.of(new TopicPartition(group.getValue(), 0), new OffsetAndMetadata(1))).all().get();
            }
        }
        for (String set : sets.keySet()) {
            try (Connection connection = set.equals(ANONYMOUS) ? new Connection(Secure.socket(run.bootstrap)) : Secure.connect(user(set))) {
                ask(connection, set, created.topicId(user(set) + "t").get());
            }
        }
    }

    /** Leaves a transaction open, and returns its producer id. */
    private long begin(String id, String topic) throws Exception {
        try (var writer = new Transactions.Writer(run, id, "security.protocol=SASL_PLAINTEXT", "bootstrap.servers=" + Secure.address("SASL_PLAINTEXT"))) {
            writer.send(topic, "v");
        }
        return run.admin.describeTransactions(List.of(id)).description(id).get().producerId();
    }

    private void ask(Connection connection, String set, Uuid id) throws Exception {
        String user = user(set);
        long producer = begin(user + "open", user + "doomed");
        for (String line : REQUESTS.lines().toList()) {
            String[] parts = line.split(": ", 2);
            String request = parts[1].replace("PRODUCER", "" + producer).replace("$", user).replace("FOREIGN", foreign).replace("'UNKNOWN'", "'" + Uuid.randomUuid() + "'")
                .replace("'ID'", "'" + id + "'");
            // A list also holds what belongs to the other sets and scenarios.
            Predicate<String> isShown = name -> !parts[0].startsWith("all ") || name.startsWith(user) || name.equals(foreign);
            run.step(parts[0] + " with " + set, () -> {
                String answer = Wire.ask(connection, request, isShown).replace(user, "$").replace(foreign, "foreign");
                if (set.equals(EVERYTHING) && answer.matches(".*(TOPIC|GROUP|TRANSACTIONAL_ID|CLUSTER)_AUTHORIZATION_FAILED.*")) {
                    throw new Run.Refusal("denied", answer);
                }
                // Kafka creates the topic after its response, and rivven-node before.
                return parts[0].equals("automatic creation") && !answer.contains("AUTHORIZATION") ? awaitCreation(user + "auto") : answer;
            });
        }
    }

    private String awaitCreation(String topic) throws Exception {
        run.awaitTopic(topic);
        return "created";
    }
}
