package clients;

import java.util.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.*;

/** Share sessions and acknowledgements that the clients do not let their users shape. */
final class ShareRequests {
    private final Run run;
    private final String topic;
    private final String group;
    private final Uuid id;
    private int epoch;

    ShareRequests(Run run) throws Exception {
        this.run = run;
        topic = run.topic("t", 1);
        id = run.describe(topic).topicId();
        group = new ShareConsumers(run).group("g", "share.record.lock.duration.ms=60000");
        run.fill(topic, 1, 6);
        run.admin.alterShareGroupOffsets(group, Map.of(new TopicPartition(topic, 0), 0L)).all().get();
    }

    /** Opens a session, and waits for offsets with their delivery counts. */
    private List<String> open(Connection connection, String member) throws Exception {
        var request = new ShareFetchRequestData().setGroupId(group).setMemberId(member).setMaxWaitMs(500).setMaxRecords(100).setBatchSize(100);
        request.topics().add(new ShareFetchRequestData.FetchTopic().setTopicId(id));
        request.topics().find(id).partitions().add(new ShareFetchRequestData.FetchPartition());
        epoch = 0;
        return Run.poll(() -> {
            List<String> acquired = new ArrayList<>();
            var response = (ShareFetchResponseData) connection.call(request.setShareSessionEpoch(epoch++), 1);
            response.responses().forEach(t -> t.partitions().forEach(p -> p.acquiredRecords().forEach(range -> {
                for (long offset = range.firstOffset(); offset <= range.lastOffset(); offset++) {
                    acquired.add(offset + "#" + range.deliveryCount());
                }
            })));
            return acquired;
        }, acquired -> !acquired.isEmpty());
    }

    /** Each batch is a first offset, a last offset and the types. */
    private String send(Connection connection, String api, String member, int sessionEpoch, String... batches) throws Exception {
        var all = Arrays.stream(batches).map(b -> "{firstOffset:%s, lastOffset:%s, acknowledgeTypes:%s}".formatted((Object[]) b.split(" "))).toList();
        return Wire.ask(connection, "%s {groupId:'%s', memberId:'%s', shareSessionEpoch:%d, topics:[{topicId:'%s', partitions:[{acknowledgementBatches:%s}]}]}"
            .formatted(api, group, member, sessionEpoch, id, all));
    }

    void all() throws Exception {
        try (Connection c = run.leader(topic)) {
            run.step("no session", () -> send(c, "ShareFetch", "a", 3));
            run.step("close without a session", () -> send(c, "ShareAcknowledge", "a", -1));
            run.step("open with ShareAcknowledge", () -> send(c, "ShareAcknowledge", "a", 0));
            run.step("open with acknowledgements", () -> send(c, "ShareFetch", "a", 0, "0 0 [1]"));
            run.step("no member id", () -> send(c, "ShareFetch", "", 0));
            run.step("first fetch", () -> open(c, "a"));
            run.step("wrong epoch", () -> send(c, "ShareAcknowledge", "a", 99));
            for (String batches : List.of("3 1 [1]", "0 3 [1];2 4 [1]", "0 3 [1,1]", "0 0 []", "0 0 [9]", "0 0 [4]", "50 60 [1]", "1 3 [1,2,3]", "1 1 [1]")) {
                run.step("acknowledge " + batches.replaceAll("[\\[\\]]", "/"), () -> send(c, "ShareAcknowledge", "a", epoch++, batches.split(";")));
            }
            run.step("close with acknowledgements", () -> send(c, "ShareAcknowledge v1", "a", -1, "0 0 [1]", "4 5 [1]"));
            run.step("the released record", () -> open(c, "b"));
        }
        try (Connection c = run.leader(topic)) {
            run.step("after a dropped connection", () -> open(c, "c"));
        }
        try (Connection c = new Connection(run.admin.describeShareGroups(List.of(group)).all().get().get(group).coordinator())) {
            for (String fields : List.of("memberId:'m'", "memberId:'', subscribedTopicNames:['x']", "memberId:'m', memberEpoch:1",
                "memberId:'m', subscribedTopicNames:['x']", "memberId:'m', memberEpoch:99", "memberId:'m', memberEpoch:-2", "memberId:'m', memberEpoch:-1")) {
                run.step("heartbeat " + fields, () -> Wire.ask(c, "ShareGroupHeartbeat {groupId:'" + group + "', " + fields + "}"));
            }
        }
    }
}
