package clients;

import java.util.List;
import java.util.Locale;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.errors.RetriableException;

/** Share groups. Kafka serves them, and rivven-node must refuse them at once and say why. */
final class Refusals {
    private Refusals() {}

    /** Reduces a failure to whether it is final, and whether its message names the subject. */
    private static Object naming(String subject, Callable<?> call) throws Exception {
        try {
            return call.call();
        } catch (KafkaException | ExecutionException e) {
            String message = Run.messages(e);
            boolean retriable = e instanceof RetriableException || e.getCause() instanceof RetriableException;
            String plain = message.toLowerCase(Locale.ROOT);
            boolean clear = plain.matches(".*(" + subject + "[^<]*not supported|not support[^<]*" + subject + ").*");
            throw new Run.Refusal((retriable ? "retriable" : "fatal") + (clear ? ", with the reason" : ", without a reason"), message);
        }
    }

    static void run(Run run) throws Exception {
        String topic = run.topic("t", 1);
        run.step("share consumer", () -> naming("share", () -> {
            try (var consumer = new KafkaShareConsumer<String, String>(run.consumerConfig("group.id=" + run.name("share")));
                 var producer = run.producer()) {
                consumer.subscribe(List.of(topic));
                // A share group starts at the end of the log.
                Run.await("a record arrives", () -> {
                    producer.send(new ProducerRecord<>(topic, "v"));
                    return !consumer.poll(Run.POLL).isEmpty();
                });
                return null;
            }
        }));
    }
}
