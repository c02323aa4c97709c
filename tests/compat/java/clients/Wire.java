package clients;

import com.fasterxml.jackson.core.json.JsonReadFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.json.JsonMapper;
import java.util.*;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import java.util.stream.StreamSupport;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.message.ProduceRequestData;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.record.internal.*;

/** Sends requests that are written as text, and reduces a response to its errors and to what it gives away. */
final class Wire {
    private Wire() {}

    /** The producer id of the record in a Produce with a transactional id. */
    private static final long UNKNOWN_PRODUCER = 999_999;
    private static final JsonMapper JSON =
        JsonMapper.builder().enable(JsonReadFeature.ALLOW_SINGLE_QUOTES, JsonReadFeature.ALLOW_UNQUOTED_FIELD_NAMES).build();
    private static final List<String> NAMES = List.of("name", "topic", "topicName", "groupId", "resourceName", "user", "transactionalId");
    private static final Pattern VALUES = Pattern.compile(
        ".*[aA]uthorizedOperations|(committed|base|end)Offset|offset|lowWatermark|numPartitions|groupState|transactionState|nodeId|principal|iterations");
    /** Lists of which it matters only whether they have entries. */
    private static final Set<String> OPAQUE = Set.of("configs", "activeProducers", "currentVoters", "nodes");

    /** {@code text} is the request's name, an optional version such as v3, and its fields as JSON. A Produce gets one record. */
    static String ask(Connection connection, String text, Predicate<String> isShown) throws Exception {
        String[] head = text.substring(0, text.indexOf('{')).trim().split(" v");
        ApiKeys key = Arrays.stream(ApiKeys.values()).filter(api -> api.name.equals(head[0])).findAny().orElseThrow();
        short version = head.length > 1 ? Short.parseShort(head[1]) : key.latestVersion(false);
        ApiMessage request = JSON.readValue(text.substring(text.indexOf('{')), key.messageType.newRequest().getClass());
        if (request instanceof ProduceRequestData produce) {
            SimpleRecord record = new SimpleRecord(Run.EPOCH, new byte[1]);
            produce.topicData().forEach(topic -> topic.partitionData().forEach(partition -> partition.setRecords(produce.transactionalId() == null
                ? MemoryRecords.withRecords(Compression.NONE, record)
                : MemoryRecords.withTransactionalRecords(Compression.NONE, UNKNOWN_PRODUCER, (short) 0, 0, record))));
        }
        ApiMessage response = connection.call(request, version);
        Class<?> type = response.getClass();
        var write = Class.forName(type.getName() + "JsonConverter").getMethod("write", type, short.class, boolean.class);
        return show((JsonNode) write.invoke(null, response, version, false), isShown);
    }

    static String ask(Connection connection, String text) throws Exception {
        return ask(connection, text, name -> true);
    }

    private static String show(JsonNode node, Predicate<String> isShown) {
        List<String> parts = new ArrayList<>();
        for (var field : node.properties()) {
            String key = field.getKey();
            JsonNode value = field.getValue();
            if (key.toLowerCase(Locale.ROOT).endsWith("errorcode")) {
                parts.add(Errors.forCode(value.shortValue()).name());
            } else if (key.equals("topicId")) {
                parts.add(Uuid.fromString(value.asText()).equals(Uuid.ZERO_UUID) ? "no id" : "id");
            } else if (NAMES.contains(key) || VALUES.matcher(key).matches()) {
                parts.add(key + "=" + value.asText());
            } else if (key.equals("recordsSizeInBytes")) {
                parts.add(value.asInt() == 0 ? "no records" : "records");
            } else if (OPAQUE.contains(key)) {
                parts.add((value.isEmpty() ? "no " : "") + key);
            } else if (value.isArray() && value.path(0).isObject()) {
                var entries = StreamSupport.stream(value.spliterator(), false)
                    .filter(entry -> NAMES.stream().filter(entry::has).allMatch(name -> isShown.test(entry.get(name).asText())))
                    .map(entry -> show(entry, isShown)).sorted().toList();
                if (!entries.isEmpty()) {
                    parts.add(key + entries);
                }
            }
        }
        return "{" + String.join(" ", parts) + "}";
    }
}
