package flink;

import java.util.Locale;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Numbers the events of each user, in a mini cluster. Arguments: BOOTSTRAP KEY=VALUE..., with Flink's settings.
 *
 * <p>It has one exactly-once sink for each way in which Flink finds the transactions that a crash has left:
 * {@code incrementing} probes ids with InitProducerId, and {@code pooling} lists them with the admin client.
 *
 * <p>With a savepoint directory, it stops with a savepoint when its input ends, and prints that savepoint's path.
 */
public final class FlinkApp {
    private FlinkApp() {}

    private static final class Numbering extends RichMapFunction<String, String> {
        private static final long serialVersionUID = 1;
        private transient ValueState<Long> count;

        @Override
        public void open(OpenContext context) {
            count = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Types.LONG));
        }

        @Override
        public String map(String event) throws Exception {
            count.update(count.value() == null ? 1 : count.value() + 1);
            return event + " " + count.value();
        }
    }

    private static KafkaSink<String> sink(String bootstrap, String topic, TransactionNamingStrategy naming) {
        return KafkaSink.<String>builder()
                .setBootstrapServers(bootstrap)
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(topic)
                .setTransactionNamingStrategy(naming)
                // Flink's default of one hour is above the brokers' default limit, also in Kafka.
                .setProperty("transaction.timeout.ms", "900000")
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                        .setTopic(topic)
                        .setKeySerializationSchema(new SimpleStringSchema())
                        .setValueSerializationSchema(new SimpleStringSchema())
                        .build())
                .build();
    }

    public static void main(String[] args) throws Exception {
        Configuration settings = new Configuration();
        for (int i = 1; i < args.length; i++) {
            String[] pair = args[i].split("=", 2);
            settings.setString(pair[0], pair[1]);
        }
        StreamExecutionEnvironment flink = StreamExecutionEnvironment.createLocalEnvironment(2, settings);
        KafkaSource<String> source = KafkaSource.<String>builder()
                .setBootstrapServers(args[0])
                .setTopics("events")
                .setGroupId("flink")
                .setProperty("isolation.level", "read_committed")
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
        DataStream<String> numbered = flink.fromSource(source, WatermarkStrategy.noWatermarks(), "events").uid("events")
                .keyBy(event -> event.split(" ")[0])
                .map(new Numbering()).uid("numbering");
        for (TransactionNamingStrategy naming : TransactionNamingStrategy.values()) {
            String topic = naming.name().toLowerCase(Locale.ROOT);
            numbered.sinkTo(sink(args[0], topic, naming)).uid(topic + settings.getString("sink.uid-suffix", ""));
        }
        String savepoints = settings.getString("execution.checkpointing.savepoint-dir", null);
        if (savepoints == null) {
            flink.execute();
            return;
        }
        JobClient job = flink.executeAsync();
        System.in.read();
        System.out.println(job.stopWithSavepoint(false, savepoints, SavepointFormatType.CANONICAL).get());
    }
}
