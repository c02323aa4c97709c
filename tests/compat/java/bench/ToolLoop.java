package bench;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import org.apache.kafka.tools.ConsumerPerformance;
import org.apache.kafka.tools.ProducerPerformance;

/**
 * Runs Kafka's performance tools again and again in one JVM, which so stays warm. Each line of the
 * input is "produce" or "consume" and the tool's arguments, separated by tabs.
 */
public final class ToolLoop {
    private ToolLoop() {}

    public static void main(String[] args) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split("\t");
            String[] arguments = Arrays.copyOfRange(words, 1, words.length);
            switch (words[0]) {
                case "produce" -> ProducerPerformance.main(arguments);
                case "consume" -> ConsumerPerformance.main(arguments);
                default -> throw new IllegalArgumentException("there is no tool " + words[0]);
            }
            System.out.println("END");
            System.out.flush();
        }
    }
}
