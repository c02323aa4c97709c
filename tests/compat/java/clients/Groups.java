package clients;

import static clients.Run.poll;
import static clients.Run.sorted;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;

/** Consumer groups with the classic protocol, with KIP-848, and with both. */
final class Groups {
    private Groups() {}

    static List<String> show(Map<TopicPartition, OffsetAndMetadata> offsets) {
        return sorted(offsets.entrySet(), e -> e.getKey().partition() + ": "
            + (e.getValue() == null ? "none" : e.getValue().offset() + " '" + e.getValue().metadata() + "'"));
    }

    static List<String> committed(Run run, String group) throws Exception {
        return show(run.admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get());
    }

    private static ConsumerGroupDescription describe(Run run, String group) throws Exception {
        return run.admin.describeConsumerGroups(List.of(group)).all().get().get(group);
    }

    /** The group, once it has this many members and no rebalance is going on. */
    private static String settled(Run run, String group, int members) throws Exception {
        var found = poll(() -> describe(run, group),
            g -> g.members().size() == members && g.groupState() == (members == 0 ? GroupState.EMPTY : GroupState.STABLE));
        return found.type() + " " + found.groupState() + " '" + found.partitionAssignor() + "' " + sorted(found.members(),
            m -> m.clientId() + " at " + m.host() + " instance " + m.groupInstanceId() + " owns " + m.assignment().topicPartitions().size()
                + " upgraded " + m.upgraded());
    }

    static List<String> listed(Run run, String group, ListGroupsOptions options) throws Exception {
        return sorted(run.admin.listGroups(options).all().get().stream().filter(g -> g.groupId().equals(group)).toList());
    }

    static void protocol(Run run, String protocol) throws Exception {
        String topic = run.topic("t", 4);
        String group = run.name("g");
        TopicPartition first = new TopicPartition(topic, 0);
        run.fill(topic, 4, 3);
        try (Member a = new Member(run, group, protocol, topic)) {
            run.step("one member", () -> Member.shares(4, a));
            run.step("reads", () -> sorted(poll(() -> a.read, read -> read.size() >= 12)));
            run.step("commits", () -> poll(() -> committed(run, group), offsets -> offsets.stream().filter(o -> o.contains(": 3")).count() == 4));
            try (Member b = new Member(run, group, protocol, topic)) {
                run.step("two members", () -> Member.shares(4, a, b));
                run.step("describe", () -> settled(run, group, 2));
                run.step("list", () -> listed(run, group, new ListGroupsOptions()));
                run.step("list empty groups", () -> listed(run, group, new ListGroupsOptions().inGroupStates(Set.of(GroupState.EMPTY))));
                run.step("list classic groups", () -> listed(run, group, new ListGroupsOptions().withTypes(Set.of(GroupType.CLASSIC))));
                run.fill(topic, 4, 1);
                run.step("the second continues", () -> poll(() -> b.read.stream().map(r -> r.substring(2)).toList(), read -> read.size() >= 2));
                run.refused("delete while active", () -> run.admin.deleteConsumerGroups(List.of(group)).all());
                run.refused("delete offsets while active", () -> run.admin.deleteConsumerGroupOffsets(group, Set.of(first)).all());
                run.refused("alter offsets while active", () -> run.admin.alterConsumerGroupOffsets(group, Map.of(first, new OffsetAndMetadata(0))).partitionResult(first));
            }
            run.step("the second leaves", () -> Member.shares(4, a));
            run.admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(5))).all().get();
        }
        run.step("empty", () -> settled(run, group, 0));
        run.step("delete", () -> run.admin.deleteConsumerGroups(List.of(group)).all());
        run.refused("describe after deletion", () -> describe(run, group));
        run.settle();

        String fixed = run.name("static");
        try (Member member = new Member(run, fixed, protocol, topic, "group.instance.id=one")) {
            run.step("static member", () -> Member.shares(5, member));
        }
        run.step("a static member stays", () -> sorted(describe(run, fixed).members(), MemberDescription::groupInstanceId));
        run.step("remove a static member", () -> {
            run.admin.removeMembersFromConsumerGroup(fixed, new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove("one")))).all().get();
            return settled(run, fixed, 0);
        });
        if (protocol.equals("consumer")) {
            subscriptions(run, topic);
        } else {
            String sticky = "partition.assignment.strategy=" + CooperativeStickyAssignor.class.getName();
            String even = run.topic("even", 2);
            try (Member a = new Member(run, run.name("sticky"), protocol, even, sticky);
                 Member b = new Member(run, run.name("sticky"), protocol, even, sticky)) {
                run.step("cooperative", () -> Member.shares(2, a, b));
                try (Member other = new Member(run, run.name("sticky"), protocol, even, "partition.assignment.strategy=" + RangeAssignor.class.getName())) {
                    run.refused("no common assignor", () -> Member.shares(2, other));
                }
            }
        }
    }

    private static void subscriptions(Run run, String topic) {
        try (Member pattern = new Member(run, run.name("pattern"), "consumer", c -> c.subscribe(new SubscriptionPattern(run.name("[st]"))));
             Member broken = new Member(run, run.name("broken"), "consumer", c -> c.subscribe(new SubscriptionPattern("(")));
             Member absent = new Member(run, run.name("absent"), "consumer", c -> c.subscribe(List.of(topic, run.name("absent"))));
             Member range = new Member(run, run.name("range"), "consumer", topic, "group.remote.assignor=range");
             Member unknown = new Member(run, run.name("unknown"), "consumer", topic, "group.remote.assignor=unknown")) {
            run.step("pattern", () -> Member.shares(5, pattern));
            run.refused("invalid pattern", () -> Member.shares(5, broken));
            run.step("one topic is absent", () -> Member.shares(5, absent));
            run.step("range assignor", () -> Member.shares(5, range) + " " + settled(run, run.name("range"), 1));
            run.refused("unknown assignor", () -> Member.shares(5, unknown));
        }
    }

    /** A rolling change from the classic protocol to KIP-848 and back. */
    static void mixed(Run run) throws Exception {
        String topic = run.topic("t", 4);
        String group = run.name("g");
        try (Member old = new Member(run, group, "classic", topic)) {
            run.step("classic alone", () -> Member.shares(4, old) + " " + settled(run, group, 1));
            try (Member young = new Member(run, group, "consumer", topic)) {
                run.step("a new member joins", () -> Member.shares(4, old, young));
                run.step("describe both", () -> settled(run, group, 2));
                run.step("list both", () -> listed(run, group, new ListGroupsOptions()));
                run.fill(topic, 4, 2);
                run.step("both read", () -> poll(() -> List.of(old.read.size(), young.read.size()), List.of(4, 4)::equals));
                run.step("both commit", () -> poll(() -> committed(run, group), offsets -> offsets.stream().filter(o -> o.contains(": 2")).count() == 4));
                old.leave();
                run.step("the classic member leaves", () -> Member.shares(4, young) + " " + settled(run, group, 1));
                try (Member back = new Member(run, group, "classic", topic)) {
                    run.step("a classic member joins", () -> Member.shares(4, back, young) + " " + settled(run, group, 2));
                    young.leave();
                    run.step("the new member leaves", () -> Member.shares(4, back) + " "
                        + poll(() -> settled(run, group, 1), found -> found.startsWith("Classic")));
                    run.step("nothing is read twice", () -> old.read.size() + young.read.size() + back.read.size());
                }
            }
        }
    }

    static void offsets(Run run) throws Exception {
        Admin admin = run.admin;
        String topic = run.topic("t", 2);
        String group = run.name("g");
        TopicPartition first = new TopicPartition(topic, 0);
        interface Commit {
            List<String> to(String group, TopicPartition partition, String metadata) throws Exception;
        }
        Commit commit = (id, partition, metadata) -> {
            admin.alterConsumerGroupOffsets(id, Map.of(partition, new OffsetAndMetadata(7, metadata))).partitionResult(partition).get();
            return committed(run, id);
        };
        run.step("offsets of an unknown group", () -> committed(run, group));
        run.refused("describe an unknown group", () -> describe(run, group));
        run.refused("delete an unknown group", () -> admin.deleteConsumerGroups(List.of(group)).all());
        run.refused("delete offsets of an unknown group", () -> admin.deleteConsumerGroupOffsets(group, Set.of(first)).all());
        run.step("commit", () -> commit.to(group, first, "é"));
        run.step("a partition without an offset", () -> show(admin.listConsumerGroupOffsets(Map.of(group,
            new ListConsumerGroupOffsetsSpec().topicPartitions(List.of(first, new TopicPartition(topic, 1))))).partitionsToOffsetAndMetadata().get()));
        run.refused("long metadata", () -> commit.to(group, first, "x".repeat(5000)));
        run.step("group id of 300 characters", () -> commit.to("g".repeat(300), first, ""));
        run.step("group id with any characters", () -> commit.to(run.name("ü /:\t"), first, ""));
        run.step("after the last offset is deleted", () -> {
            admin.deleteConsumerGroupOffsets(group, Set.of(first)).all().get();
            return committed(run, group) + " " + settled(run, group, 0);
        });
        run.step("after the topic is deleted", () -> {
            commit.to(group, first, "");
            admin.deleteTopics(List.of(topic)).all().get();
            return poll(() -> committed(run, group), List::isEmpty);
        });
    }
}
