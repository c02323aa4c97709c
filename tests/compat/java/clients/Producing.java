package clients;

import static clients.Run.EPOCH;
import static clients.Run.sorted;

import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.ListOffsetsResult.ListOffsetsResultInfo;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.header.internals.RecordHeader;

/** The producer, and the topic configs that decide what is stored. */
final class Producing {
    private Producing() {}

    static final List<String> CODECS = List.of("none", "gzip", "snappy", "lz4", "zstd");

    static String show(ListOffsetsResultInfo info) {
        return "offset " + info.offset() + " time " + (info.timestamp() < 0 ? "none" : info.timestamp() - EPOCH);
    }

    private static String lookUp(Run run, String topic, OffsetSpec spec) throws Exception {
        TopicPartition partition = new TopicPartition(topic, 0);
        return show(run.admin.listOffsets(Map.of(partition, spec)).all().get().get(partition));
    }

    /** Every field of the records, as one hash. */
    private static String digest(List<ConsumerRecord<String, String>> records) {
        return records.size() + " records, hash " + records.stream().map(r -> Arrays.asList(r.offset(), r.key(), r.value(),
            r.timestamp() - EPOCH, r.timestampType().name, Arrays.toString(r.headers().toArray())).toString()).toList().hashCode();
    }

    /** Sends one batch of 20 records. The newest timestamp is that of record 13. */
    private static List<Long> sendBatch(Run run, String topic, String codec) throws Exception {
        List<Future<RecordMetadata>> sent = new ArrayList<>();
        try (var producer = run.producer("compression.type=" + codec, "linger.ms=30000")) {
            for (int i = 0; i < 20; i++) {
                List<Header> headers = List.of(new RecordHeader("h", ("é" + i).getBytes(StandardCharsets.UTF_8)), new RecordHeader("null", null));
                sent.add(producer.send(new ProducerRecord<>(topic, 0, EPOCH + (i == 13 ? 50_000 : 1000L * i),
                    i == 1 ? null : "k" + i, i == 2 ? null : "value ".repeat(i), headers)));
            }
            producer.flush();
        }
        return List.of(sent.get(0).get().offset(), sent.get(19).get().offset());
    }

    private static long send(Run run, String topic, int bytes, String... settings) throws Exception {
        try (var producer = run.producer(settings)) {
            return producer.send(new ProducerRecord<>(topic, 0, "k", "x".repeat(bytes))).get().offset();
        }
    }

    static void run(Run run) throws Exception {
        for (String codec : CODECS) {
            String topic = run.topic(codec, 1);
            run.step(codec + " produce", () -> sendBatch(run, topic, codec));
            run.step(codec + " consume", () -> digest(run.read(topic)));
            run.step(codec + " stored", () -> Requests.batches(run, topic));
            run.step(codec + " offset by time", () -> lookUp(run, topic, OffsetSpec.forTimestamp(EPOCH + 6500)));
            run.step(codec + " offset of the newest", () -> lookUp(run, topic, OffsetSpec.maxTimestamp()));
        }
        for (String codec : List.of("uncompressed", "gzip", "snappy", "lz4", "zstd")) {
            run.step("compression.type=" + codec, () -> {
                String topic = run.topic("to-" + codec, 1, "compression.type=" + codec);
                sendBatch(run, topic, "none");
                sendBatch(run, topic, "lz4");
                return Requests.batches(run, topic) + " " + digest(run.read(topic));
            });
        }
        String topic = run.topic("t", 1);
        for (String acks : List.of("all", "1", "0")) {
            run.step("acks=" + acks, () -> send(run, topic, 1, "acks=" + acks, "enable.idempotence=false"));
        }
        run.step("all acks arrive", () -> Run.show(Run.poll(() -> run.read(topic), records -> records.size() == 3)));
        timestamps(run);
        sizes(run);
        recreation(run);
    }

    private static void timestamps(Run run) {
        for (String codec : List.of("none", "zstd")) {
            run.step("LogAppendTime " + codec, () -> {
                String topic = run.topic("append-" + codec, 1, "message.timestamp.type=LogAppendTime");
                long before = System.currentTimeMillis();
                try (var producer = run.producer("compression.type=" + codec)) {
                    long stamped = producer.send(new ProducerRecord<>(topic, 0, EPOCH, "k", "v")).get().timestamp();
                    return List.of(stamped >= before && stamped <= System.currentTimeMillis(),
                        sorted(run.read(topic), r -> r.timestampType() + " " + (r.timestamp() == stamped)),
                        lookUp(run, topic, OffsetSpec.forTimestamp(before)).startsWith("offset 0 "));
                }
            });
        }
        run.refused("timestamp too far ahead", () -> {
            String topic = run.topic("ahead", 1, "message.timestamp.after.max.ms=3600000");
            try (var producer = run.producer()) {
                return producer.send(new ProducerRecord<>(topic, 0, EPOCH + 86_400_000, "k", "v")).get();
            }
        });
    }

    private static void sizes(Run run) throws Exception {
        String[] large = {"max.request.size=100000000", "buffer.memory=100000000"};
        String standard = run.topic("standard", 1);
        run.step("1 MB", () -> send(run, standard, 1_000_000, large));
        run.refused("2 MB", () -> send(run, standard, 2_000_000, large));
        run.refused("20 MB", () -> send(run, standard, 20_000_000, large));
        run.refused("70 MB", () -> send(run, standard, 70_000_000, large));
        run.step("2 MB that compress", () -> send(run, standard, 2_000_000, large[0], "compression.type=zstd"));
        run.refused("above a low limit", () -> send(run, run.topic("small", 1, "max.message.bytes=1000"), 1000));
        run.step("60 MB below a high limit", () -> {
            String topic = run.topic("large", 1, "max.message.bytes=67108864");
            send(run, topic, 60_000_000, large);
            return sorted(run.read(topic), record -> record.value().length());
        });
    }

    private static void recreation(Run run) throws Exception {
        String topic = run.topic("again", 1);
        String other = run.topic("other", 1);
        try (var producer = run.producer()) {
            for (int i = 0; i < 3; i++) {
                producer.send(new ProducerRecord<>(topic, "old")).get();
            }
            run.admin.deleteTopics(List.of(topic)).all().get();
            run.settle();
            run.topic("again", 1);
            run.step("idempotent after re-creation", () -> producer.send(new ProducerRecord<>(topic, "new")).get().offset());
            run.step("idempotent to another topic", () -> producer.send(new ProducerRecord<>(other, "new")).get().offset());
        }
    }
}
