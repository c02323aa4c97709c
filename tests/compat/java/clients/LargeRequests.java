package clients;

import java.util.*;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.protocol.types.RawTaggedField;

/** Requests with long lists, or with text that is not UTF-8. Each step counts the error codes of its response. */
final class LargeRequests {
    private LargeRequests() {}

    /** {@code <N ITEM>} repeats the item, with its number for #. A ~ becomes a byte that is not UTF-8. */
    private static final String REQUESTS = """
        Metadata: Metadata {allowAutoTopicCreation:false, topics:[<10001 {name:'$#'}>]}
        FindCoordinator: FindCoordinator {coordinatorKeys:[<10001 '$#'>]}
        OffsetCommit: OffsetCommit v9 {groupId:'$g', topics:[<10001 {name:'$#', partitions:[{}]}>]}
        OffsetFetch: OffsetFetch v7 {groupId:'$g', topics:[<10001 {name:'$#', partitionIndexes:[0]}>]}
        ListPartitionReassignments: ListPartitionReassignments {topics:[<10001 {name:'$#', partitionIndexes:[0]}>]}
        DescribeConfigs: DescribeConfigs {resources:[{resourceType:2, resourceName:'$t', configurationKeys:[<300 'k#'>]}]}
        CreateTopics: CreateTopics v4 {topics:[{name:'$c', numPartitions:1, replicationFactor:1, configs:[<300 {name:'k#', value:'v'}>]}]}
        replicas: CreateTopics v4 {topics:[{name:'$c', numPartitions:-1, replicationFactor:-1, assignments:[{brokerIds:[<1001 #>]}]}]}
        ListGroups: ListGroups {statesFilter:[<100 's#'>]}
        ListTransactions: ListTransactions {stateFilters:[<300 's#'>]}
        users: DescribeUserScramCredentials {users:[<10001 {name:'$#'}>]}
        subscription: ConsumerGroupHeartbeat {groupId:'$g', memberId:'m', rebalanceTimeoutMs:10000, subscribedTopicNames:[<10001 '$#'>], topicPartitions:[]}
        leave: ConsumerGroupHeartbeat {groupId:'$g', memberId:'m', memberEpoch:-1}
        assignors: JoinGroup {groupId:'$g', sessionTimeoutMs:10000, rebalanceTimeoutMs:10000, protocolType:'consumer', protocols:[<65 {name:'a#'}>]}
        text in a topic name: Metadata {allowAutoTopicCreation:false, topics:[{name:'$~'}]}
        text in a group id: FindCoordinator {coordinatorKeys:['$~']}
        text in a member id: Heartbeat {groupId:'$g', memberId:'~'}
        text in an offset: OffsetCommit v9 {groupId:'$g', topics:[{name:'$t', partitions:[{committedMetadata:'~'}]}]}
        """;

    static void run(Run run) throws Exception {
        run.topic("t", 1);
        Node coordinator;
        try (Connection c = new Connection(run.brokers().get(0))) {
            var found = Run.poll(() -> (FindCoordinatorResponseData) c.call(new FindCoordinatorRequestData().setKey(run.name("g")), 3), r -> r.errorCode() == 0);
            coordinator = new Node(found.nodeId(), found.host(), found.port());
            var tagged = new MetadataRequestData();
            IntStream.range(0, 100).forEach(tag -> tagged.unknownTaggedFields().add(new RawTaggedField(tag, new byte[1])));
            run.step("tagged fields", () -> ((MetadataResponseData) c.call(tagged, 9)).brokers().size());
        }
        for (String line : REQUESTS.replace("$", run.name("")).split("\n")) {
            String[] parts = line.split(": ", 2);
            String request = Pattern.compile("<(\\d+) (.*)>").matcher(parts[1]).replaceAll(list -> IntStream.range(0, Integer.parseInt(list.group(1)))
                .mapToObj(n -> list.group(2).replace("#", "" + n)).collect(Collectors.joining(",")));
            run.step(parts[0], () -> {
                try (Connection c = new Connection(coordinator)) {
                    c.garbles = request.contains("~");
                    return Pattern.compile("[A-Z_]{4,}").matcher(Wire.ask(c, request)).results()
                        .collect(Collectors.groupingBy(MatchResult::group, TreeMap::new, Collectors.counting()));
                }
            });
        }
    }
}
