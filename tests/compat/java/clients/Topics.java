package clients;

import static clients.Run.sorted;

import java.util.*;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.*;

/** Creating, describing, growing and deleting topics. */
final class Topics {
    private Topics() {}

    static List<Integer> ids(List<Node> nodes) {
        return nodes == null ? null : nodes.stream().map(Node::id).toList();
    }

    static String show(TopicPartitionInfo p) {
        return p.partition() + ": leader " + p.leader().id() + " replicas " + ids(p.replicas()) + " isr " + sorted(ids(p.isr()))
            + " elr " + ids(p.elr()) + " last elr " + ids(p.lastKnownElr());
    }

    /** The numbers of distinct replicas and of in-sync replicas of each partition. */
    static List<String> shape(TopicDescription topic) {
        return sorted(topic.partitions(), p -> p.partition() + ": " + Set.copyOf(ids(p.replicas())).size() + "/" + p.isr().size());
    }

    static void run(Run run) throws Exception {
        Admin admin = run.admin;
        String topic = run.name("t");
        run.step("create response", () -> {
            var result = admin.createTopics(List.of(
                new NewTopic(topic, Optional.empty(), Optional.empty()).configs(Run.settings("retention.ms=86400000"))));
            Config config = result.config(topic).get();
            run.awaitTopic(topic);
            return List.of(result.numPartitions(topic).get(), result.replicationFactor(topic).get(), Configs.overrides(config),
                config.get("cleanup.policy").value(), result.topicId(topic).get().equals(run.describe(topic).topicId()));
        });
        run.step("describe", () -> shape(run.describe(topic)));
        run.step("describe by id", () -> sorted(admin.describeTopics(
            TopicCollection.ofTopicIds(List.of(run.describe(topic).topicId()))).allTopicIds().get().values(), TopicDescription::name));
        String other = run.topic("u.v", 2);
        run.step("describe in pages", () -> sorted(admin.describeTopics(List.of(topic, other),
            new DescribeTopicsOptions().partitionSizeLimitPerResponse(2)).allTopicNames().get().values(), Topics::shape));
        run.refused("describe unknown", () -> run.describe(run.name("absent")));
        run.refused("describe illegal name", () -> run.describe("not a topic!"));
        run.refused("describe unknown id", () -> admin.describeTopics(TopicCollection.ofTopicIds(List.of(Uuid.randomUuid()))).allTopicIds());

        refusedCreations(run, topic);
        run.step("validate only", () -> {
            admin.createTopics(List.of(new NewTopic(run.name("dry"), 1, (short) 3)), new CreateTopicsOptions().validateOnly(true)).all().get();
            run.settle();
            return admin.listTopics().names().get().contains(run.name("dry"));
        });
        run.step("create with min.insync.replicas above the factor", () -> {
            String single = run.create(new NewTopic(run.name("single"), 1, (short) 1).configs(Run.settings("min.insync.replicas=2")));
            run.fill(single, 1, 1);
            var records = Run.show(run.read(single));
            admin.deleteTopics(List.of(single)).all().get();
            return records;
        });
        run.refused("create 10,001 topics", () -> admin.createTopics(
            IntStream.range(0, 10_001).mapToObj(i -> new NewTopic("many" + i, 1, (short) 1)).toList(),
            new CreateTopicsOptions().validateOnly(true)).values().get("many0"));
        run.step("create automatically", () -> {
            try (var producer = run.producer()) {
                producer.send(new ProducerRecord<>(run.name("auto"), "v")).get();
            }
            run.awaitTopic(run.name("auto"));
            return shape(run.describe(run.name("auto")));
        });

        run.refused("grow to the same", () -> admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(3))).all());
        run.refused("grow unknown", () -> admin.createPartitions(Map.of(run.name("absent"), NewPartitions.increaseTo(3))).all());
        run.refused("grow onto an unknown broker, validate only", () -> admin.createPartitions(
            Map.of(topic, NewPartitions.increaseTo(4, List.of(List.of(97, 98, 99)))), new CreatePartitionsOptions().validateOnly(true)).all());
        run.step("grow", () -> {
            admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(9)), new CreatePartitionsOptions().validateOnly(true)).all().get();
            admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(4))).all().get();
            run.settle();
            return shape(run.describe(topic));
        });
        run.step("delete by id", () -> {
            admin.deleteTopics(TopicCollection.ofTopicIds(List.of(run.describe(topic).topicId()))).all().get();
            run.settle();
            return admin.listTopics().names().get().contains(topic);
        });
        run.refused("delete unknown", () -> admin.deleteTopics(List.of(topic)).all());
        run.refused("delete unknown id", () -> admin.deleteTopics(TopicCollection.ofTopicIds(List.of(Uuid.randomUuid()))).all());
    }

    /** Each must get the same refusal with and without validate_only. */
    private static void refusedCreations(Run run, String existing) throws Exception {
        String name = run.name("refused");
        int broker = run.brokers().get(0).id();
        Map<String, NewTopic> topics = new LinkedHashMap<>();
        topics.put("existing", new NewTopic(existing, 1, (short) 1));
        topics.put("existing with 4 replicas", new NewTopic(existing, 1, (short) 4));
        topics.put("colliding name", new NewTopic(run.name("u_v"), 1, (short) 1));
        topics.put("illegal name", new NewTopic("not a topic!", 1, (short) 1));
        topics.put("long name", new NewTopic("x".repeat(250), 1, (short) 1));
        topics.put("0 partitions", new NewTopic(name, 0, (short) 1));
        topics.put("0 replicas", new NewTopic(name, 1, (short) 0));
        topics.put("4 replicas", new NewTopic(name, 1, (short) 4));
        topics.put("unknown broker", new NewTopic(name, Map.of(0, List.of(99))));
        topics.put("repeated broker", new NewTopic(name, Map.of(0, List.of(broker, broker))));
        topics.put("missing partition", new NewTopic(name, Map.of(1, List.of(broker))));
        topics.put("unknown config", new NewTopic(name, 1, (short) 1).configs(Run.settings("no.such.key=1")));
        topics.forEach((what, topic) -> {
            run.refused("validate " + what, () -> run.admin.createTopics(List.of(topic), new CreateTopicsOptions().validateOnly(true)).all());
            run.refused("create " + what, () -> run.admin.createTopics(List.of(topic)).all());
        });
    }
}
