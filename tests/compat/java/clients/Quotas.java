package clients;

import static clients.Secure.*;

import java.net.InetAddress;
import java.net.Socket;
import java.util.*;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.quota.*;

/** Setting and finding quotas, and their effect on a producer and a consumer. */
final class Quotas {
    private static final String PRODUCE = "producer_byte_rate";
    private static final String FETCH = "consumer_byte_rate";
    private static final double RATE = 50_000;
    /** A consumer reads eight seconds' worth, in batches that are smaller than the burst of one second. */
    private static final int RECORDS = 20;
    private static final int RECORD_BYTES = 20_000;
    /** Each record of a producer exceeds the burst, so it is throttled however slow the machine is. */
    private static final int LARGE_RECORDS = 4;
    private static final int LARGE_RECORD_BYTES = 100_000;

    private final Run run;
    private final String user;

    Quotas(Run run) {
        this.run = run;
        user = run.name("user");
    }

    void all() throws Exception {
        throttling();
        describing();
        invalid();
        mutations();
        requestTime();
        connections();
    }

    /** Parses {@code TYPE=NAME ...}. A type without a name is its default. */
    private ClientQuotaEntity entity(String text) {
        Map<String, String> parts = new HashMap<>();
        for (String part : text.replace("$", run.name("")).split(" ")) {
            parts.put(part.split("=")[0], part.contains("=") ? part.split("=", 2)[1] : null);
        }
        return new ClientQuotaEntity(parts);
    }

    private Object set(String entity, String key, Double value) throws Exception {
        return run.admin.alterClientQuotas(List.of(new ClientQuotaAlteration(entity(entity), List.of(new ClientQuotaAlteration.Op(key, value))))).all().get();
    }

    /** A busy machine only adds to the time, so this needs no upper limit. */
    private static String verdict(double throttleMs, long start) {
        long seconds = TimeUnit.NANOSECONDS.toSeconds(System.nanoTime() - start);
        return throttleMs > 0 ? "throttled, for 3 s or more: " + (seconds >= 3) : "not throttled";
    }

    private String produce(String topic, String client, int records, int bytes) throws Exception {
        try (var producer = run.producer(with(as(user), "client.id=" + run.name(client)))) {
            producer.partitionsFor(topic);
            long start = System.nanoTime();
            for (int i = 0; i < records; i++) {
                producer.send(new ProducerRecord<>(topic, "v".repeat(bytes))).get();
            }
            return verdict(metric(producer.metrics(), "produce-throttle-time-max"), start);
        }
    }

    private String consume(String topic, String client) throws Exception {
        try (var consumer = run.consumer(with(as(user), "client.id=" + run.name(client)))) {
            TopicPartition partition = new TopicPartition(topic, 0);
            consumer.assign(List.of(partition));
            consumer.position(partition);
            long start = System.nanoTime();
            while (consumer.position(partition) < RECORDS) {
                Run.await("a record arrives", () -> !consumer.poll(Run.TIMEOUT).isEmpty());
            }
            return verdict(metric(consumer.metrics(), "fetch-throttle-time-max"), start);
        }
    }

    private void throttling() throws Exception {
        String topic = run.topic("t", 1);
        createUsers(run, List.of(user));
        grant(run, user, "allow all topic " + topic);
        for (String key : List.of(PRODUCE, FETCH)) {
            set("user=$user", key, RATE);
            set("user=$user client-id=$exempt", key, 1e9);
        }
        run.settle();
        run.step("a producer with a higher quota for its client id", () -> produce(topic, "exempt", RECORDS, RECORD_BYTES));
        run.step("a consumer with a higher quota for its client id", () -> consume(topic, "exempt"));
        run.step("a consumer", () -> consume(topic, "slow"));
        run.step("a producer", () -> produce(topic, "slow", LARGE_RECORDS, LARGE_RECORD_BYTES));
        set("user=$user", PRODUCE, null);
        run.settle();
        run.step("a producer after the removal", () -> produce(topic, "slow", LARGE_RECORDS, LARGE_RECORD_BYTES));
    }

    private void describe(String name, boolean strict, ClientQuotaFilterComponent... parts) {
        var filter = strict ? ClientQuotaFilter.containsOnly(List.of(parts)) : ClientQuotaFilter.contains(List.of(parts));
        run.step("describe " + name + (strict ? " strictly" : ""), () -> Run.sorted(run.admin.describeClientQuotas(filter).entities().get().entrySet(),
            found -> (new TreeMap<>(found.getKey().entries()) + "" + new TreeMap<>(found.getValue())).replace(run.name(""), "$")));
    }

    private void describing() throws Exception {
        // The defaults apply to the other scenarios too, so they are too high to matter.
        List<String> entities = List.of("user", "client-id", "client-id=$c", "user client-id", "user client-id=$c", "user=$user client-id");
        for (String entity : entities) {
            set(entity, PRODUCE, 1e9);
        }
        run.settle();
        for (boolean strict : List.of(false, true)) {
            describe("everything", strict);
            describe("a user", strict, ClientQuotaFilterComponent.ofEntity("user", user));
            describe("the default user", strict, ClientQuotaFilterComponent.ofDefaultEntity("user"));
            describe("any user", strict, ClientQuotaFilterComponent.ofEntityType("user"));
            describe("a client id", strict, ClientQuotaFilterComponent.ofEntity("client-id", run.name("c")));
            describe("any pair", strict, ClientQuotaFilterComponent.ofEntityType("user"), ClientQuotaFilterComponent.ofEntityType("client-id"));
            describe("addresses", strict, ClientQuotaFilterComponent.ofEntityType("ip"));
        }
        for (String entity : entities) {
            set(entity, PRODUCE, null);
        }
    }

    private void mutations() throws Exception {
        grant(run, user, "allow all topic " + run.name("..."));
        set("user=$user", "controller_mutation_rate", 0.01);
        run.settle();
        describe("a fraction", true, ClientQuotaFilterComponent.ofEntity("user", user));
        for (String line : List.of(
            "the first topic: CreateTopics {topics:[{name:'$m1', numPartitions:3, replicationFactor:1}]}",
            "a further topic: CreateTopics {topics:[{name:'$m2', numPartitions:1, replicationFactor:1}]}",
            "further partitions: CreatePartitions {timeoutMs:30000, topics:[{name:'$t', count:2, assignments:null}]}",
            "a deletion: DeleteTopics v5 {timeoutMs:30000, topicNames:['$t']}",
            "an old client: CreateTopics v4 {topics:[{name:'$m3', numPartitions:1, replicationFactor:1}]}")) {
            try (Connection connection = connect(user)) {
                String[] parts = line.replace("$", run.name("")).split(": ", 2);
                run.step("mutations, " + parts[0], () -> Wire.ask(connection, parts[1]));
            }
        }
    }

    private void requestTime() throws Exception {
        try (Connection connection = connect(user)) {
            for (Double percent : Arrays.asList(0.001, null)) {
                set("user=$user", "request_percentage", percent);
                run.step("the pause with a request_percentage of " + percent, () -> Run.poll(
                    () -> ((MetadataResponseData) connection.call(new MetadataRequestData(), 9)).throttleTimeMs(), ms -> ms == (percent == null ? 0 : 1000)));
            }
        }
    }

    /** The connections come from a loopback address of their own, so that the other scenarios are not affected. */
    private void connections() throws Exception {
        String[] broker = run.bootstrap.split(":");
        for (Double rate : Arrays.asList(1.0, null)) {
            set("ip=127.0.0.9", "connection_creation_rate", rate);
            run.settle();
            describe("an address with " + rate, true, ClientQuotaFilterComponent.ofEntity("ip", "127.0.0.9"));
            List<Connection> all = new ArrayList<>();
            for (int i = 0; i < 20; i++) {
                all.add(new Connection(new Socket(broker[0], Integer.parseInt(broker[1]), InetAddress.getByName("127.0.0.9"), 0)));
            }
            Set<String> states = new TreeSet<>();
            for (Connection connection : all) {
                try (connection) {
                    states.add(state(connection));
                }
            }
            run.step("20 connections at a rate of " + rate, () -> states);
        }
    }

    private void invalid() {
        run.refused("a connection rate of a user", () -> set("user=$x", "connection_creation_rate", 1.0));
        run.refused("a fraction of a connection", () -> set("ip=192.0.2.7", "connection_creation_rate", 1.5));
        run.refused("an address with a user", () -> set("ip=192.0.2.7 user=$x", "connection_creation_rate", 1.0));
        run.step("remove an absent quota", () -> set("user=$absent", FETCH, null));
        run.refused("a rate of 0", () -> set("user=$x", PRODUCE, 0.0));
        run.refused("a negative rate", () -> set("user=$x", PRODUCE, -1.0));
        run.refused("a fraction", () -> set("user=$x", PRODUCE, 1000.5));
        run.refused("a rate beyond 64 bits", () -> set("user=$x", PRODUCE, 1e30));
        run.refused("an unknown key", () -> set("user=$x", "speed", 1.0));
        run.refused("an unknown entity", () -> set("team=$x", PRODUCE, 1.0));
        run.refused("an empty name", () -> set("user=", PRODUCE, 1.0));
        run.refused("a byte rate of an address", () -> set("ip=192.0.2.7", PRODUCE, 1.0));
        run.step("set request_percentage", () -> set("user=$x", "request_percentage", 50.0));
        run.step("set controller_mutation_rate", () -> set("user=$x", "controller_mutation_rate", 50.0));
        run.step("set connection_creation_rate", () -> set("ip=192.0.2.7", "connection_creation_rate", 50.0));
        run.step("describe an unknown entity", () -> askOnce("DescribeClientQuotas {components:[{entityType:'team', matchType:2, match:null}]}"));
        run.step("describe an entity twice", () -> askOnce("DescribeClientQuotas {components:[{entityType:'user', match:'a'},{entityType:'user', match:'b'}]}"));
    }
}
