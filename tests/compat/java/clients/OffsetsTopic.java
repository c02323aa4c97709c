package clients;

import java.nio.ByteBuffer;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.consumer.internals.ConsumerProtocol;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.serialization.ByteBufferDeserializer;
import org.apache.kafka.coordinator.group.GroupCoordinatorRecordSerde;
import org.apache.kafka.coordinator.group.generated.*;

/** Follows {@code __consumer_offsets} as a lag monitor does, with the decoder of Kafka's own coordinator. */
final class OffsetsTopic implements AutoCloseable {
    private static final String NAME = "__consumer_offsets";

    private final KafkaConsumer<ByteBuffer, ByteBuffer> consumer;
    private final Map<ApiMessage, ApiMessage> table = new HashMap<>();

    private OffsetsTopic(Run run, String protocol) {
        // Not read_committed: in Kafka, the open transactions of other scenarios would hide the newest records.
        var config = run.consumerConfig("auto.offset.reset=earliest", "enable.auto.commit=false",
            "group.id=" + run.name("monitor-" + protocol), "group.protocol=" + protocol);
        consumer = new KafkaConsumer<>(config, new ByteBufferDeserializer(), new ByteBufferDeserializer());
        consumer.subscribe(List.of(NAME));
    }

    /** Reads to the end, and returns the current values of one group. */
    private List<String> of(String group) throws Exception {
        Run.await("the monitor has its partitions", () -> poll() && !consumer.assignment().isEmpty());
        var ends = consumer.endOffsets(consumer.assignment());
        Run.await("the monitor is at the end", () -> poll() && ends.keySet().stream().allMatch(p -> consumer.position(p) >= ends.get(p)));
        return table.keySet().stream().filter(key -> key.toString().contains("'" + group + "'")).map(key -> show(key, table.get(key))).sorted().toList();
    }

    private boolean poll() {
        for (var record : consumer.poll(Run.POLL)) {
            var decoded = new GroupCoordinatorRecordSerde().deserialize(record.key(), record.value());
            table.compute(decoded.key(), (key, old) -> decoded.value() == null ? null : decoded.value().message());
        }
        return true;
    }

    private static String show(ApiMessage key, ApiMessage value) {
        if (value instanceof OffsetCommitValue v) {
            return key + " " + List.of(v.offset(), v.leaderEpoch(), v.metadata(), v.commitTimestamp() > Run.EPOCH);
        } else if (value instanceof GroupMetadataValue v) {
            return v.protocolType() + " " + v.protocol() + Run.sorted(v.members(), m -> List.of(m.clientId(), m.clientHost(), m.sessionTimeout(),
                m.memberId().equals(v.leader()), ConsumerProtocol.deserializeSubscription(ByteBuffer.wrap(m.subscription())).topics(),
                Run.sorted(ConsumerProtocol.deserializeAssignment(ByteBuffer.wrap(m.assignment())).partitions())));
        } else if (value instanceof ConsumerGroupCurrentMemberAssignmentValue v) {
            return "assigned " + v.state() + Run.sorted(v.assignedPartitions(), t -> Run.sorted(t.partitions()));
        } else if (value instanceof ConsumerGroupTargetAssignmentMemberValue v) {
            return "target " + Run.sorted(v.topicPartitions(), t -> Run.sorted(t.partitions()));
        }
        return value instanceof ConsumerGroupMemberMetadataValue ? value.toString() : value.getClass().getSimpleName();
    }

    static void run(Run run) throws Exception {
        for (String protocol : List.of("classic", "consumer")) {
            follow(run, protocol);
        }
        run.step("internal", () -> run.describe(NAME).isInternal());
        run.step("listed", () -> List.of(run.admin.listTopics().names().get().contains(NAME),
            run.admin.listTopics(new ListTopicsOptions().listInternal(true)).names().get().contains(NAME)));
        run.step("cleanup.policy", () -> run.config(Run.topicResource(NAME)).get("cleanup.policy").value());
        try (var producer = run.producer()) {
            run.refused("produce", () -> producer.send(new ProducerRecord<>(NAME, "k", "v")));
        }
        run.refused("create", () -> run.admin.createTopics(List.of(new NewTopic(NAME, 1, (short) 1))).all());
        run.refused("create __cluster_metadata", () -> run.admin.createTopics(List.of(new NewTopic("__cluster_metadata", 1, (short) 1))).all());
        run.refused("delete records", () -> run.admin.deleteRecords(Map.of(new TopicPartition(NAME, 0), RecordsToDelete.beforeOffset(0))).all());
        run.step("add partitions", () -> run.admin.createPartitions(Map.of(NAME, NewPartitions.increaseTo(9)), new CreatePartitionsOptions().validateOnly(true)).all());
    }

    private static void follow(Run run, String protocol) throws Exception {
        String topic = run.topic(protocol, 2);
        String group = run.name(protocol + "-group");
        TopicPartition first = new TopicPartition(topic, 0);
        try (var monitor = new OffsetsTopic(run, protocol)) {
            try (var member = run.consumer("group.id=" + group, "group.protocol=" + protocol, "client.id=member")) {
                member.subscribe(List.of(topic));
                Run.await("the member has its partitions", () -> member.poll(Run.POLL).isEmpty() && member.assignment().size() == 2);
                member.commitSync(Map.of(first, new OffsetAndMetadata(5, Optional.of(0), "note")));
                run.step(protocol + " from the start", () -> monitor.of(group));
                member.commitSync(Map.of(first, new OffsetAndMetadata(6), new TopicPartition(topic, 1), new OffsetAndMetadata(7)));
                run.step(protocol + " after a commit", () -> monitor.of(group));
            }
            run.admin.deleteConsumerGroupOffsets(group, Set.of(first)).all().get();
            run.step(protocol + " without its member and an offset", () -> monitor.of(group));
            run.admin.deleteTopics(List.of(topic)).all().get();
            run.step(protocol + " without its topic", () -> Run.poll(() -> monitor.of(group).toString().contains("OffsetCommitKey"), has -> !has));
            run.admin.deleteConsumerGroups(List.of(group)).all().get();
            run.step(protocol + " deleted", () -> monitor.of(group));
        }
    }

    @Override
    public void close() {
        consumer.close();
    }
}
