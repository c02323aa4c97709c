package clients;

import static org.apache.kafka.clients.consumer.AcknowledgeType.*;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;

/** Share groups through the share consumer, the admin client and kafka-share-groups. */
final class ShareConsumers {
    private static final String EARLIEST = "share.auto.offset.reset=earliest";
    private static final String EXPLICIT = "share.acknowledgement.mode=explicit";

    private final Run run;

    ShareConsumers(Run run) {
        this.run = run;
    }

    /** Configures a group that starts at the earliest offset, and returns its id. */
    String group(String suffix, String... configs) throws Exception {
        Map<String, String> all = Run.settings(EARLIEST);
        all.putAll(Run.settings(configs));
        var changes = all.entrySet().stream()
            .map(e -> new AlterConfigOp(new ConfigEntry(e.getKey(), e.getValue()), AlterConfigOp.OpType.SET)).toList();
        run.admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, run.name(suffix)), changes)).all().get();
        run.settle();
        return run.name(suffix);
    }

    private ShareConsumer<String, String> join(String group, String topic, String... overrides) {
        var config = run.consumerConfig(overrides);
        config.put("group.id", group);
        var consumer = new KafkaShareConsumer<String, String>(config);
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    private static ConsumerRecords<String, String> next(ShareConsumer<String, String> consumer) throws Exception {
        for (long end = System.nanoTime() + 3 * Run.TIMEOUT.toNanos(); System.nanoTime() < end;) {
            var records = consumer.poll(Run.POLL);
            if (!records.isEmpty()) {
                return records;
            }
        }
        throw new TimeoutException("no record");
    }

    private static void commit(ShareConsumer<String, String> consumer) {
        consumer.commitSync().values().forEach(error -> error.ifPresent(e -> { throw e; }));
    }

    /** Takes deliveries, and shows each as its value and its count. Without a decision, the mode must be implicit. */
    private static List<String> take(ShareConsumer<String, String> consumer, int count, Function<String, AcknowledgeType> decide) throws Exception {
        List<String> seen = new ArrayList<>();
        while (seen.size() < count) {
            for (var record : next(consumer)) {
                seen.add(record.value() + "#" + record.deliveryCount().orElseThrow());
                if (decide != null) {
                    consumer.acknowledge(record, decide.apply(record.value()));
                }
            }
            commit(consumer);
        }
        return Run.sorted(seen);
    }

    List<String> drain(String group, String topic, int count, String... overrides) throws Exception {
        try (var consumer = join(group, topic, overrides)) {
            return take(consumer, count, null);
        }
    }

    /** Waits until the group's lag in all partitions is the expected one. */
    private long lag(String group, long expected) throws Exception {
        return Run.poll(() -> run.admin.listShareGroupOffsets(Map.of(group, new ListShareGroupOffsetsSpec())).all().get().get(group)
            .values().stream().mapToLong(info -> info == null ? -1 : info.lag().orElse(-1L)).sum(), lag -> lag == expected);
    }

    private static String showLetter(ConsumerRecord<String, String> letter) {
        // Only rivven-node adds the topic's id and the record's timestamp, which differ between runs.
        var headers = Arrays.stream(letter.headers().toArray()).filter(h -> h.key().startsWith("__dlq.") && !h.key().matches(".*[.](id|timestamp)")).toList();
        return letter.partition() + " " + letter.key() + "=" + letter.value() + " "
            + Run.sorted(headers, h -> h.key() + "=" + new String(h.value(), StandardCharsets.UTF_8));
    }

    void deadLetters() throws Exception {
        String topic = run.topic("t", 1);
        try (var producer = run.producer()) {
            for (String value : List.of("fails", "bad", "good")) {
                var record = new ProducerRecord<>(topic, "key", value);
                record.headers().add("trace", new byte[1]);
                producer.send(record).get();
            }
        }
        String name = "errors.deadletterqueue.topic.name=";
        for (String kind : List.of("copied", "bare")) {
            String dead = run.create(new NewTopic("dlq." + run.name(kind), 2, (short) 3).configs(Run.settings("errors.deadletterqueue.group.enable=true")));
            String group = group(kind, name + dead, "share.delivery.count.limit=2", "errors.deadletterqueue.copy.record.enable=" + kind.equals("copied"));
            try (var consumer = join(group, topic, EXPLICIT)) {
                run.step(kind + " deliveries", () -> take(consumer, 4, v -> Map.of("fails", RELEASE, "bad", REJECT).getOrDefault(v, ACCEPT)));
                var letters = Run.poll(() -> run.read(dead), found -> found.size() >= 2);
                run.step(kind + " letters", () -> Run.sorted(letters, ShareConsumers::showLetter));
                run.step(kind + " has the record's headers", () -> letters.get(0).headers().lastHeader("trace") != null);
                run.step(kind + " has the topic's id", () -> letters.get(0).headers().lastHeader("__dlq.errors.topic.id") != null);
                run.step(kind + " lag", () -> lag(group, 0));
            }
        }
        run.refused("an internal topic", () -> group("internal", name + "__dead"));
    }

    void acknowledgements() throws Exception {
        String topic = run.topic("t", 1);
        run.fill(topic, 1, 4);
        String group = group("g", "share.delivery.count.limit=3");
        var first = new TopicPartition(topic, 0);
        try (var consumer = join(group, topic, EXPLICIT, "client.id=worker")) {
            run.step("release up to the limit, reject and accept", () -> take(consumer, 6, v -> Map.of("0", RELEASE, "1", REJECT).getOrDefault(v, ACCEPT)));
            run.step("lag", () -> lag(group, 0));
            run.step("describe", () -> {
                var found = run.admin.describeShareGroups(List.of(group)).all().get().get(group);
                return found.groupState() + " " + Run.sorted(found.members(), m -> m.clientId() + m.assignment().topicPartitions());
            });
            run.step("list", () -> run.admin.listGroups().all().get().stream().filter(g -> g.groupId().equals(group)).toList());
            run.refused("reset with a member", () -> run.admin.alterShareGroupOffsets(group, Map.of(first, 0L)).all());
            run.refused("delete offsets with a member", () -> run.admin.deleteShareGroupOffsets(group, Set.of(topic)).all());
            run.refused("delete with a member", () -> run.admin.deleteShareGroups(List.of(group)).all());
            for (String protocol : List.of("classic", "consumer")) {
                run.refused("a " + protocol + " member in a share group", () -> {
                    try (var other = run.consumer("group.id=" + group, "group.protocol=" + protocol)) {
                        other.subscribe(List.of(topic));
                        return other.poll(Run.TIMEOUT).count();
                    }
                });
            }
        }
        run.step("reset", () -> run.admin.alterShareGroupOffsets(group, Map.of(first, 2L)).all());
        run.step("after the reset", () -> drain(group, topic, 2));
        run.step("delete offsets", () -> run.admin.deleteShareGroupOffsets(group, Set.of(topic)).all());
        run.step("delete", () -> run.admin.deleteShareGroups(List.of(group)).all());
        run.admin.alterConsumerGroupOffsets(group, Map.of(first, new OffsetAndMetadata(1))).all().get();
        run.refused("a share member in a consumer group", () -> drain(group, topic, 1));
        run.refused("an invalid offset reset", () -> group("bad", "share.auto.offset.reset=by_duration:1h"));
        locks(topic);
    }

    private void locks(String topic) throws Exception {
        String group = group("locks", "share.record.lock.duration.ms=4000");
        try (var consumer = join(group, topic, EXPLICIT, "share.acquire.mode=record_limit", "max.poll.records=1")) {
            run.step("renew beyond the lock's time", () -> {
                Set<String> seen = new TreeSet<>(take(consumer, 1, v -> RENEW));
                for (long end = System.nanoTime() + Duration.ofSeconds(6).toNanos(); System.nanoTime() < end;) {
                    seen.addAll(take(consumer, 1, v -> RENEW));
                    Thread.sleep(Run.POLL.toMillis());
                }
                return seen + " " + consumer.acquisitionLockTimeoutMs();
            });
            var held = next(consumer).iterator().next();
            run.step("another member gets the record after its timeout", () -> drain(group, topic, 4).get(0));
            run.step("accept after the timeout", () -> {
                consumer.acknowledge(held);
                commit(consumer);
                return null;
            });
        }
    }

    void logs() throws Exception {
        String topic = run.topic("t", 1);
        try (var producer = run.producer("transactional.id=" + run.name("p"), "transaction.timeout.ms=300000", "compression.type=lz4");
             var consumer = join(group("committed", "share.isolation.level=read_committed"), topic)) {
            producer.initTransactions();
            for (String value : List.of("aborted", "committed", "open")) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(topic, value)).get();
                if (value.equals("aborted")) {
                    producer.abortTransaction();
                } else if (value.equals("committed")) {
                    producer.commitTransaction();
                }
            }
            run.step("read_committed", () -> take(consumer, 1, null));
            run.step("read_uncommitted", () -> drain(group("all"), topic, 3));
            run.step("while a transaction is open", () -> consumer.poll(Duration.ofSeconds(1)).count());
            producer.commitTransaction();
            run.step("after its commit", () -> take(consumer, 1, null));
        }
        String wide = run.topic("wide", 3);
        run.fill(wide, 3, 3);
        var first = new TopicPartition(wide, 0);
        String trimmed = group("trimmed");
        run.admin.alterShareGroupOffsets(trimmed, Map.of(first, 0L)).all().get();
        run.admin.deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(2))).all().get();
        run.step("three partitions, one with deleted records", () -> drain(trimmed, wide, 7));
        try (var producer = run.producer()) {
            producer.send(new ProducerRecord<>(wide, 1, "k", "recent")).get();
        }
        run.step("by_duration", () -> drain(group("recent", "share.auto.offset.reset=by_duration:PT5M"), wide, 1));
    }

    void tool() throws Exception {
        String topic = run.topic("t", 1);
        run.fill(topic, 1, 5);
        String group = group("g");
        Tools tools = new Tools(run);
        drain(group, topic, 5);
        lag(group, 0);
        for (String arguments : List.of("--list", "--list --state", "--describe --state $G", "--describe --members $G",
            "--reset-offsets --to-earliest --topic $T --dry-run $G", "--reset-offsets --to-latest --all-topics --execute $G",
            "--delete-offsets --topic $T $G", "--describe --offsets $G", "--delete $G")) {
            run.step(arguments, () -> tools.tool("consumer.group.ShareGroupCommand", arguments.replace("$G", "--group " + group)).lines()
                .filter(line -> line.contains(run.name(""))).map(line -> line.replaceAll("\\S+:\\d+ +\\(\\d+\\)", "").replaceAll(" +", " ")).toList());
        }
    }
}
