package clients;

import static clients.Run.poll;
import static clients.Run.sorted;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.*;

/** What works after one of the three brokers was killed. */
final class OneDown {
    private OneDown() {}

    /** The number of brokers in each living broker's Metadata, once none lists the dead one. */
    private static List<Integer> awaitFencing(Run run, List<Node> brokers, String dead) throws Exception {
        List<Integer> counts = new ArrayList<>();
        for (Node broker : brokers) {
            if (!dead.equals(broker.host() + ":" + broker.port())) {
                counts.add(poll(() -> Requests.countBrokers(broker), count -> count == 2));
            }
        }
        return counts;
    }

    private static Collection<Node> withFenced(Run run) throws Exception {
        return run.admin.describeCluster(new DescribeClusterOptions().includeFencedBrokers(true)).nodes().get();
    }

    static void run(Run run) throws Exception {
        List<Node> brokers = run.brokers();
        List<Integer> ids = Topics.ids(brokers);
        String topic = run.topic("t", 3);
        String single = run.create(new NewTopic(run.name("single"), Map.of(0, ids.subList(0, 1), 1, ids.subList(1, 2), 2, ids.subList(2, 3))));
        String strict = run.topic("strict", 1, "min.insync.replicas=3");
        run.fill(topic, 3, 2);
        // One of the three has its leader on the broker that dies.
        List<String> enlisted = new ArrayList<>();
        for (int i = 0; i < 3; i++) {
            enlisted.add(run.create(new NewTopic(run.name("enlisted" + i), Map.of(0, List.of(ids.get(i), ids.get((i + 1) % 3), ids.get((i + 2) % 3))))));
        }
        try (var producer = run.producer();
             var committer = new Transactions.Writer(run, run.name("committer"));
             var aborter = new Transactions.Writer(run, run.name("aborter"));
             Member classic = new Member(run, run.name("classic"), "classic", topic);
             Member modern = new Member(run, run.name("consumer"), "consumer", topic)) {
            for (int partition = 0; partition < 3; partition++) {
                producer.send(new ProducerRecord<>(topic, partition, "k", "before")).get();
            }
            Run.await("the members have read", () -> classic.read.size() == 9 && modern.read.size() == 9);
            for (String name : enlisted) {
                aborter.send(name, "aborted");
                committer.send(name, "committed");
            }
            String dead = run.killBroker();
            run.step("Metadata drops the broker", () -> awaitFencing(run, brokers, dead));
            run.step("open transactions end", () -> List.of(committer.commit(), aborter.abort()));
            enlisted.forEach(name -> run.step("records of " + name, () -> Transactions.settled(run, name)));
            for (int partition = 0; partition < 3; partition++) {
                var record = new ProducerRecord<>(topic, partition, "k", "after");
                run.step("produce to partition " + partition, () -> producer.send(record).get().offset());
            }
            Map.of("classic", classic, "consumer", modern).forEach((name, member) -> {
                run.step(name + " group reads on", () -> poll(() -> new TreeSet<>(member.read), read -> read.size() == 12));
                run.step(name + " group commits", () -> poll(() -> Groups.committed(run, run.name(name)),
                    offsets -> offsets.stream().filter(o -> o.contains(": 4")).count() == 3));
                run.step(name + " group is listed", () -> Groups.listed(run, run.name(name), new ListGroupsOptions()).size());
            });
        }
        describe(run, topic, single);
        // The Metadata requests of sarama and kafkajs fail as long as any partition is offline.
        run.step("delete an offline topic", () -> run.admin.deleteTopics(List.of(single)).all());
        run.refused("produce below min.insync.replicas", () -> {
            try (var producer = run.producer("enable.idempotence=false", "retries=0")) {
                return producer.send(new ProducerRecord<>(strict, "v")).get();
            }
        });
        change(run, topic, ids);
    }

    private static void describe(Run run, String topic, String single) {
        run.step("describeCluster", () -> run.brokers().size());
        run.step("describeCluster with fenced brokers", () -> sorted(withFenced(run), Node::isFenced));
        run.step("the controller is alive", () -> run.brokers().contains(run.admin.describeCluster().controller().get()));
        run.step("describeMetadataQuorum", () -> run.admin.describeMetadataQuorum().quorumInfo().get().voters().size());
        run.step("describeLogDirs", () -> run.admin.describeLogDirs(Topics.ids(run.brokers())).allDescriptions().get().size());
        run.step("describeTopics", () -> Topics.shape(run.describe(topic)));
        run.step("an offline partition", () -> sorted(run.describe(single).partitions(),
            p -> "leader " + (p.leader() != null && !p.leader().isEmpty()) + " isr " + p.isr().size() + " elr " + p.elr().size()));
    }

    private static void change(Run run, String topic, List<Integer> ids) {
        run.step("create", () -> {
            String created = run.topic("new", 3);
            run.fill(created, 3, 1);
            return Topics.shape(run.describe(created));
        });
        run.step("create with an assignment", () -> Topics.shape(run.describe(run.create(new NewTopic(run.name("assigned"), Map.of(0, ids))))));
        run.refused("create existing", () -> run.topic("t", 3));
        run.refused("create with 4 replicas", () -> run.create(new NewTopic(run.name("four"), 1, (short) 4)));
        run.step("create automatically", () -> {
            run.fill(run.name("auto"), 1, 1);
            run.awaitTopic(run.name("auto"));
            return Topics.shape(run.describe(run.name("auto")));
        });
        run.step("grow and configure", () -> {
            run.admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(4))).all().get();
            run.admin.incrementalAlterConfigs(Map.of(Run.topicResource(topic), List.of(Configs.op("SET", "retention.ms=86400000")))).all().get();
            run.settle();
            return Topics.shape(run.describe(topic)) + " " + Configs.overrides(run.config(Run.topicResource(topic)));
        });
        run.step("delete", () -> run.admin.deleteTopics(List.of(topic)).all());
    }

    /** Removes the dead broker, which no other scenario could tolerate. */
    static void decommission(Run run) throws Exception {
        run.killBroker();
        Run.await("the broker is fenced", () -> withFenced(run).stream().anyMatch(Node::isFenced));
        int dead = withFenced(run).stream().filter(Node::isFenced).findAny().orElseThrow().id();
        run.step("unregisterBroker", () -> run.admin.unregisterBroker(dead).all());
        run.step("describeCluster with fenced brokers", () -> poll(() -> withFenced(run).size(), count -> count == 2));
        run.refused("unregisterBroker again", () -> run.admin.unregisterBroker(dead).all());
        run.refused("create with 3 replicas", () -> run.topic("three", 1));
    }
}
