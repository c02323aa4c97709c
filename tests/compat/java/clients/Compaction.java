package clients;

import static clients.Run.EPOCH;

import java.time.Duration;
import java.util.*;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;

/** Compacted topics. */
final class Compaction {
    private Compaction() {}

    private static final Duration CLEANING = Duration.ofSeconds(90);
    private static final int KEYS = 6;

    /**
     * Writes three batches, each from a producer of its own: all keys, all keys again, and the even keys with a
     * tombstone for k0. Cleaning empties the first batch and thins the second. A last record closes the segment.
     */
    private static String write(Run run, String suffix, String codec, String... configs) throws Exception {
        List<String> all = new ArrayList<>(List.of("cleanup.policy=compact", "segment.ms=60000", "min.cleanable.dirty.ratio=0"));
        all.addAll(List.of(configs));
        String topic = run.topic(suffix, 1, all.toArray(String[]::new));
        for (int round = 0; round < 3; round++) {
            try (var producer = run.producer("compression.type=" + codec, "linger.ms=30000")) {
                Future<RecordMetadata> last = null;
                for (int key = 0; key < KEYS; key += round == 2 ? 2 : 1) {
                    String value = round == 2 && key == 0 ? null : "v" + round;
                    last = producer.send(new ProducerRecord<>(topic, 0, EPOCH + 1000L * (round * KEYS + key), "k" + key, value));
                }
                producer.flush();
                last.get();
            }
        }
        closeSegment(run, topic, "end", 0);
        return topic;
    }

    private static void closeSegment(Run run, String topic, String key, long aheadMs) throws Exception {
        try (var producer = run.producer()) {
            producer.send(new ProducerRecord<>(topic, 0, System.currentTimeMillis() + aheadMs, key, key)).get();
        }
    }

    private static List<String> cleaned(Run run, String topic, int records) throws Exception {
        Run.poll(CLEANING, () -> Requests.countRecords(run, topic), count -> count <= records);
        return Run.show(run.read(topic));
    }

    static void run(Run run) throws Exception {
        String lagging = write(run, "lag", "none", "min.compaction.lag.ms=3600000");
        Map<String, String> topics = new LinkedHashMap<>();
        for (String codec : Producing.CODECS) {
            topics.put(codec, write(run, codec, codec));
        }
        String both = write(run, "both", "none", "cleanup.policy=compact,delete");
        String forgetful = write(run, "tombstones", "none", "delete.retention.ms=0");
        topics.forEach((codec, topic) -> {
            run.step(codec + " records", () -> cleaned(run, topic, KEYS + 1));
            run.step(codec + " one batch per fetch", () -> Run.show(run.read(topic, "max.partition.fetch.bytes=1")));
        });
        var queues = new ShareConsumers(run);
        run.step("a share consumer", () -> queues.drain(queues.group("whole"), topics.get("zstd"), KEYS + 1));
        run.step("a share consumer with a record limit",
            () -> queues.drain(queues.group("strict"), topics.get("lz4"), KEYS + 1, "share.acquire.mode=record_limit", "max.poll.records=1"));
        run.step("compact,delete", () -> cleaned(run, both, KEYS + 1));
        run.step("tombstones expire", () -> {
            cleaned(run, forgetful, KEYS + 1);
            // Kafka removes a tombstone in a later cleaning, which needs another closed segment.
            closeSegment(run, forgetful, "later", 120_000);
            return cleaned(run, forgetful, KEYS + 1);
        });
        run.step("min.compaction.lag.ms", () -> run.read(lagging).size());

        String topic = topics.get("lz4");
        TopicPartition partition = new TopicPartition(topic, 0);
        new TreeMap<>(Map.of("earliest", OffsetSpec.earliest(), "latest", OffsetSpec.latest(), "of a removed time", OffsetSpec.forTimestamp(EPOCH + 1000)))
            .forEach((name, spec) -> run.step("offset " + name,
                () -> Producing.show(run.admin.listOffsets(Map.of(partition, spec)).all().get().get(partition))));
        run.step("seek to a removed offset", () -> {
            try (var consumer = run.consumer("auto.offset.reset=none")) {
                consumer.assign(List.of(partition));
                consumer.seek(partition, KEYS + 2);
                return Run.poll(() -> consumer.poll(Run.POLL), records -> !records.isEmpty()).iterator().next().offset();
            }
        });
        run.refused("a record without a key", () -> {
            try (var producer = run.producer()) {
                return producer.send(new ProducerRecord<>(topic, "v")).get();
            }
        });
    }
}
