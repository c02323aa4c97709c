package clients;

import static clients.Run.sorted;
import static clients.Secure.as;
import static clients.Secure.with;

import java.time.Duration;
import java.util.*;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;

/** What an application sees of ACLs, through the producer, the consumer and the admin client. */
final class ClientRights {
    private final Run run;
    private final String user;
    private final String open;
    private final String visible;
    private final String hidden;

    ClientRights(Run run) throws Exception {
        this.run = run;
        user = run.name("user");
        open = run.topic("t-open", 1);
        visible = run.topic("visible", 1);
        hidden = run.topic("t-hidden", 1);
    }

    void all() throws Exception {
        Secure.createUsers(run, List.of(user));
        Secure.grant(run, user, """
            allow read topic $t-...; allow write topic $t-...; deny all topic $t-hidden; allow describe topic $visible;
            allow write topic $auto; allow create topic $auto; allow read group $g-...; allow describe group $watched;
            allow write transactional_id $id""".replace("$", run.name("")));
        run.fill(visible, 1, 1);
        run.fill(hidden, 1, 1);
        run.settle();
        producing();
        consuming("classic");
        consuming("consumer");
        administering();
        transacting();
        revoking();
    }

    private long send(String topic) throws Exception {
        try (var producer = run.producer(as(user))) {
            return producer.send(new ProducerRecord<>(topic, "v")).get().offset();
        }
    }

    private void producing() {
        run.step("produce", () -> send(open));
        run.step("produce creates a topic", () -> send(run.name("auto")));
        run.refused("produce without Write", () -> send(visible));
        run.refused("produce without Create", () -> send(run.name("t-absent")));
        run.refused("produce to a hidden topic", () -> send(hidden));
        run.refused("produce to a hidden absent topic", () -> send(run.name("absent")));
    }

    /** Reads a record and commits it. Returns the assignment. */
    private List<String> consume(String protocol, String group, Consumer<KafkaConsumer<String, String>> subscribe) throws Exception {
        var consumer = run.consumer(with(as(user), "group.protocol=" + protocol, "group.id=" + run.name(group + "-" + protocol)));
        try {
            subscribe.accept(consumer);
            Run.await("a record arrives", () -> !consumer.poll(Run.POLL).isEmpty());
            consumer.commitSync();
            return sorted(consumer.assignment());
        } finally {
            consumer.close(CloseOptions.timeout(Duration.ofSeconds(5)));
        }
    }

    private void consuming(String protocol) {
        run.step(protocol + " consume", () -> consume(protocol, "g-plain", c -> c.subscribe(List.of(open))));
        run.refused(protocol + " without the group", () -> consume(protocol, "other", c -> c.subscribe(List.of(open))));
        run.refused(protocol + " without Read", () -> consume(protocol, "g-visible", c -> c.subscribe(List.of(visible))));
        run.refused(protocol + " hidden topic", () -> consume(protocol, "g-hidden", c -> c.subscribe(List.of(hidden))));
        run.refused(protocol + " hidden absent topic", () -> consume(protocol, "g-absent", c -> c.subscribe(List.of(run.name("absent")))));
        run.step(protocol + " pattern of the client", () -> consume(protocol, "g-client", c -> c.subscribe(Pattern.compile(run.name("t-.*")))));
        if (protocol.equals("consumer")) {
            run.step("pattern of the broker", () -> consume(protocol, "g-broker", c -> c.subscribe(new SubscriptionPattern(run.name("t-.*")))));
        }
    }

    private void administering() throws Exception {
        String watched = run.name("watched");
        try (Admin admin = run.newAdmin(as(user)); Member member = new Member(run, watched, "consumer", hidden)) {
            run.step("listTopics", () -> sorted(admin.listTopics(new ListTopicsOptions().listInternal(true)).names().get().stream()
                .filter(name -> !name.contains("any-user")).toList()));
            run.step("describeTopics", () -> sorted(admin.describeTopics(List.of(open), new DescribeTopicsOptions().includeAuthorizedOperations(true))
                .allTopicNames().get().get(open).authorizedOperations()));
            run.refused("describeTopics hidden", () -> admin.describeTopics(List.of(hidden)).allTopicNames());
            run.refused("describeTopics absent", () -> admin.describeTopics(List.of(run.name("t-absent"))).allTopicNames());
            run.refused("deleteTopics", () -> admin.deleteTopics(List.of(open)).all());
            run.refused("describeAcls", () -> admin.describeAcls(Secure.acl(user, "allow read topic *").toFilter()).values());
            Member.shares(1, member);
            run.step("all topic partitions", () -> {
                try (Connection connection = Secure.connect(user)) {
                    return Wire.ask(connection, "DescribeTopicPartitions {}", name -> !name.contains("any-user"));
                }
            });
            run.step("listGroups", () -> admin.listGroups().all().get().stream().map(GroupListing::groupId)
                .filter(name -> name.startsWith(run.name("g-plain")) || !name.startsWith(run.name("g-")) && !name.contains("any-user")).sorted().toList());
            run.refused("describe a group that reads a hidden topic", () -> admin.describeConsumerGroups(List.of(watched)).all());
            Run.await("the member commits", () -> !run.admin.listConsumerGroupOffsets(watched).partitionsToOffsetAndMetadata().get().isEmpty());
            run.step("offsets of a hidden topic", () -> admin.listConsumerGroupOffsets(watched).partitionsToOffsetAndMetadata());
        }
    }

    private void transacting() {
        run.refused("transaction without the id", () -> new Transactions.Writer(run, run.name("other"), as(user)));
        try (var writer = new Transactions.Writer(run, run.name("id"), as(user)); var stranger = run.consumer("group.id=" + run.name("watched"))) {
            run.refused("transaction without Write", () -> writer.send(visible, "v"));
            run.step("abort after a denied record", writer::abort);
            run.refused("transaction without the group", () -> writer.sendOffset(open, 1, stranger.groupMetadata()));
            run.step("abort after denied offsets", writer::abort);
            run.step("transaction", () -> List.of(writer.send(open, "v"), writer.commit()));
        }
    }

    /** A change applies to open connections, and to a fetch session. */
    private void revoking() throws Exception {
        try (var producer = run.producer(as(user)); var consumer = run.consumer(as(user))) {
            producer.send(new ProducerRecord<>(open, "v")).get();
            consumer.assign(List.of(new TopicPartition(open, 0)));
            Run.await("a record arrives", () -> !consumer.poll(Run.POLL).isEmpty());
            Secure.grant(run, user, "deny read topic " + open + "; deny write topic " + open);
            run.settle();
            run.refused("produce after a denial", () -> producer.send(new ProducerRecord<>(open, "v")));
            run.refused("fetch after a denial", () -> Run.poll(() -> consumer.poll(Run.POLL), records -> false));
        }
    }
}
