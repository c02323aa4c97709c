package clients;

import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;

/** A group member that polls on a thread of its own, and commits what it has read. */
final class Member implements AutoCloseable {
    /** The partition and offset of each record read. */
    final Queue<String> read = new ConcurrentLinkedQueue<>();
    private final Thread thread;
    private volatile Set<TopicPartition> owned = Set.of();
    private volatile RuntimeException failure;
    private volatile boolean closing;

    Member(Run run, String group, String protocol, String topic, String... settings) {
        this(run, group, protocol, consumer -> consumer.subscribe(List.of(topic)), settings);
    }

    Member(Run run, String group, String protocol, Consumer<KafkaConsumer<String, String>> subscribe, String... settings) {
        List<String> all = new ArrayList<>(List.of("group.id=" + group, "group.protocol=" + protocol, "client.id=" + protocol,
            "enable.auto.commit=true", "auto.commit.interval.ms=500"));
        if (protocol.equals("classic")) {
            all.add("heartbeat.interval.ms=500");
        }
        all.addAll(List.of(settings));
        thread = new Thread(() -> {
            try (var consumer = run.consumer(all.toArray(String[]::new))) {
                subscribe.accept(consumer);
                while (!closing) {
                    consumer.poll(Duration.ofMillis(250)).forEach(record -> read.add(record.partition() + ":" + record.offset()));
                    owned = Set.copyOf(consumer.assignment());
                }
            } catch (RuntimeException e) {
                failure = e;
            }
        });
        thread.start();
    }

    Set<TopicPartition> owned() {
        if (failure != null) {
            throw failure;
        }
        return owned;
    }

    /** How many partitions each member owns, once they share the given number evenly and without overlap. */
    static String shares(int partitions, Member... members) throws Exception {
        String even = Collections.nCopies(members.length, partitions / members.length) + " of " + partitions;
        return Run.poll(Run.TIMEOUT.multipliedBy(2), () -> {
            var owned = Arrays.stream(members).map(Member::owned).toList();
            return owned.stream().map(Set::size).toList() + " of " + owned.stream().flatMap(Set::stream).distinct().count();
        }, even::equals);
    }

    /** Leaves the group, and waits until the consumer has closed. */
    void leave() {
        closing = true;
        try {
            thread.join();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    @Override
    public void close() {
        leave();
    }
}
