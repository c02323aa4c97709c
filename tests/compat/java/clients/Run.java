package clients;

import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.*;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Function;
import java.util.function.Predicate;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.MetadataRequestData;
import org.apache.kafka.common.message.MetadataResponseData;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** One running scenario: its clients, its topics, and the report of its steps. */
final class Run {
    static final int TIMEOUT_MS = 30_000;
    static final Duration TIMEOUT = Duration.ofMillis(TIMEOUT_MS);
    static final Duration POLL = Duration.ofMillis(100);
    /** The timestamp from which the scenarios count. It is recent, so that retention spares the records. */
    static final long EPOCH = System.currentTimeMillis() - 600_000;

    private static final PrintStream REPORT =
        new PrintStream(new FileOutputStream(FileDescriptor.out), true, StandardCharsets.UTF_8);

    final String bootstrap;
    final Admin admin;
    private final String scenario;
    /** On the secured broker, the clients log in as the super user unless they say otherwise. */
    private final boolean secured;
    private int markers;

    private Run(String bootstrap, String scenario) {
        this.secured = scenario.startsWith("security-");
        this.bootstrap = bootstrap;
        this.scenario = scenario;
        this.admin = newAdmin();
    }

    static void play(String bootstrap, String name, Main.Scenario scenario) {
        Run run = new Run(bootstrap, name);
        String end = "";
        try {
            scenario.run(run);
        } catch (Exception e) {
            e.printStackTrace(Tools.LOG);
            end = e.toString();
        }
        REPORT.println(run.event().put("end", end));
        run.admin.close(Duration.ZERO);
    }

    private ObjectNode event() {
        return JsonNodeFactory.instance.objectNode().put("scenario", scenario);
    }

    /** Reports the result of a call that Kafka serves. */
    void step(String step, Callable<?> call) {
        report(step, call, false);
    }

    /** Reports the result of a call that Kafka refuses. */
    void refused(String step, Callable<?> call) {
        report(step, call, true);
    }

    private void report(String step, Callable<?> call, boolean refused) {
        ObjectNode event = event().put("step", step).put("refused", refused).put("detail", "");
        try {
            Object value = call.call();
            while (value instanceof Future<?> future) {
                value = future.get(4L * TIMEOUT_MS, TimeUnit.MILLISECONDS);
            }
            event.put("value", value == null ? "ok" : value.toString());
        } catch (Exception e) {
            Throwable cause = e;
            while (cause instanceof ExecutionException) {
                cause = cause.getCause();
            }
            String name = cause instanceof Refusal refusal ? refusal.value : cause.getClass().getSimpleName();
            event.put("value", "error " + name).put("detail", messages(cause));
        }
        REPORT.println(event);
    }

    /** A failure that is no exception of the client, such as an error code or a tool's exit code. */
    static final class Refusal extends Exception {
        private static final long serialVersionUID = 1;
        final String value;

        Refusal(String value, String detail) {
            super(detail);
            this.value = value;
        }
    }

    static String messages(Throwable error) {
        String own = Objects.toString(error.getMessage(), "").replace('\n', ' ');
        own = own.substring(0, Math.min(own.length(), 400));
        return error.getCause() == null ? own : own + " <- " + messages(error.getCause());
    }

    /** Has the runner kill a broker, and returns that broker's address. */
    String killBroker() throws IOException {
        REPORT.println(event().put("kill", true));
        return new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).readLine();
    }

    /** The first value that satisfies the condition. If there is none in time, the failure shows the last one. */
    static <T> T poll(Duration limit, Callable<T> call, Predicate<T> condition) throws Exception {
        long deadline = System.nanoTime() + limit.toNanos();
        T value = call.call();
        for (long pause = 50; !condition.test(value); pause = Math.min(2 * pause, 1000)) {
            if (System.nanoTime() > deadline) {
                throw new TimeoutException("still at " + value);
            }
            Thread.sleep(pause);
            value = call.call();
        }
        return value;
    }

    static <T> T poll(Callable<T> call, Predicate<T> condition) throws Exception {
        return poll(TIMEOUT, call, condition);
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        poll(() -> what + ": " + condition.call(), result -> result.endsWith("true"));
    }

    /** Parses settings of the form key=value. A later one replaces an earlier one. */
    static Map<String, String> settings(String... pairs) {
        Map<String, String> map = new TreeMap<>();
        for (String pair : pairs) {
            String[] parts = pair.split("=", 2);
            map.put(parts[0], parts[1]);
        }
        return map;
    }

    static <T> List<String> sorted(Collection<T> items, Function<T, ?> show) {
        return items.stream().map(show).map(String::valueOf).sorted().toList();
    }

    static List<String> sorted(Collection<?> items) {
        return sorted(items, item -> item);
    }

    /** The name of a topic or group of this scenario. */
    String name(String suffix) {
        return "java-" + scenario + "-" + suffix;
    }

    private Map<String, Object> client(String[] overrides, String... defaults) {
        Map<String, Object> config = new HashMap<>(settings(defaults));
        config.put("bootstrap.servers", bootstrap);
        config.put("metric.reporters", "");
        config.put("enable.metrics.push", "false");
        if (secured) {
            config.putAll(settings(Secure.as(Secure.ADMIN)));
        }
        config.putAll(settings(overrides));
        return config;
    }

    Admin newAdmin(String... overrides) {
        return Admin.create(client(overrides, "default.api.timeout.ms=" + TIMEOUT_MS, "request.timeout.ms=" + TIMEOUT_MS));
    }

    KafkaProducer<String, String> producer(String... overrides) {
        var config = client(overrides, "max.block.ms=" + TIMEOUT_MS, "request.timeout.ms=20000", "delivery.timeout.ms=60000");
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    Map<String, Object> consumerConfig(String... overrides) {
        return client(overrides, "key.deserializer=" + StringDeserializer.class.getName(),
            "value.deserializer=" + StringDeserializer.class.getName());
    }

    KafkaConsumer<String, String> consumer(String... overrides) {
        Map<String, Object> config = consumerConfig(overrides);
        settings("auto.offset.reset=earliest", "enable.auto.commit=false", "allow.auto.create.topics=false",
            "fetch.max.wait.ms=200", "default.api.timeout.ms=" + TIMEOUT_MS).forEach(config::putIfAbsent);
        return new KafkaConsumer<>(config);
    }

    List<Node> brokers() throws Exception {
        return admin.describeCluster().nodes().get().stream().sorted(Comparator.comparing(Node::id)).toList();
    }

    /** Creates a topic with a replica on each broker, and waits until every broker knows it. */
    String topic(String suffix, int partitions, String... configs) throws Exception {
        return create(new NewTopic(name(suffix), partitions, (short) (secured ? 1 : 3)).configs(settings(configs)));
    }

    String create(NewTopic topic) throws Exception {
        admin.createTopics(List.of(topic)).all().get();
        awaitTopic(topic.name());
        return topic.name();
    }

    void awaitTopic(String topic) throws Exception {
        var request = new MetadataRequestData().setAllowAutoTopicCreation(false)
            .setTopics(List.of(new MetadataRequestData.MetadataRequestTopic().setName(topic)));
        for (Node broker : brokers()) {
            try (Connection connection = secured ? Secure.connect(Secure.ADMIN) : new Connection(broker)) {
                await("every broker knows " + topic, () -> {
                    MetadataResponseData response = (MetadataResponseData) connection.call(request, 9);
                    var found = response.topics().find(topic);
                    return found.errorCode() == 0 && found.partitions().stream().allMatch(p -> p.leaderId() >= 0);
                });
            }
        }
    }

    /** Waits until every broker has applied the changes made so far, by following them with a new topic. */
    void settle() throws Exception {
        // Kafka shows a topic before it applies the users, ACLs and quotas of the same batch.
        for (int i = 0; i < (secured ? 2 : 1); i++) {
            create(new NewTopic(name("marker" + ++markers), 1, (short) (secured ? 1 : 2)));
        }
    }

    TopicDescription describe(String topic) throws Exception {
        return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
    }

    Connection leader(String topic) throws Exception {
        return new Connection(describe(topic).partitions().get(0).leader());
    }

    static ConfigResource topicResource(String topic) {
        return new ConfigResource(ConfigResource.Type.TOPIC, topic);
    }

    Config config(ConfigResource resource) throws Exception {
        return admin.describeConfigs(List.of(resource)).all().get().get(resource);
    }

    /** Writes records with the values 0, 1, 2 ... to each partition. */
    void fill(String topic, int partitions, int records) throws Exception {
        try (var producer = producer()) {
            List<Future<?>> sent = new ArrayList<>();
            for (int i = 0; i < partitions * records; i++) {
                int n = i / partitions;
                sent.add(producer.send(new ProducerRecord<>(topic, i % partitions, EPOCH + 1000L * n, "k" + n, "" + n)));
            }
            for (Future<?> future : sent) {
                future.get();
            }
        }
    }

    /** Reads partition 0 from its start until the position has reached its end. */
    List<ConsumerRecord<String, String>> read(String topic, String... overrides) throws Exception {
        TopicPartition partition = new TopicPartition(topic, 0);
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        try (var consumer = consumer(overrides)) {
            consumer.assign(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            long deadline = System.nanoTime() + TIMEOUT.toNanos();
            while (consumer.position(partition) < end) {
                if (System.nanoTime() > deadline) {
                    throw new TimeoutException("stuck at offset " + consumer.position(partition) + " of " + end);
                }
                consumer.poll(POLL).forEach(records::add);
            }
        }
        return records;
    }

    static List<String> show(List<ConsumerRecord<String, String>> records) {
        return records.stream().map(r -> r.offset() + ":" + r.key() + "=" + r.value()).toList();
    }
}
