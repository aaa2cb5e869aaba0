import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;

import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Usage: Sharer ADDRESS GROUP TOPIC. It stops at the first byte of its input.
 *
 * <p>A value such as "7,RENEW,REJECT" lists what to do each time that the record is returned; afterwards it is accepted.
 * Each record is printed with its delivery count, the action, and whether the broker has confirmed that.
 */
public final class Sharer {
    private Sharer() {}

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", arguments[0], "group.id", arguments[1], "share.acknowledgement.mode", "explicit");
        var seen = new HashMap<String, Integer>();
        try (var consumer = new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            // Without a callback, the 4.3 client can miss a renewal's result when a commit spans several brokers.
            consumer.setAcknowledgementCommitCallback((offsets, error) -> {});
            consumer.subscribe(List.of(arguments[2]));
            while (System.in.available() == 0) {
                var partitions = new LinkedHashMap<String, Integer>();
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    String[] words = new String(record.value(), StandardCharsets.UTF_8).split(",");
                    int turn = seen.merge(words[0], 1, Integer::sum);
                    var action = turn < words.length ? AcknowledgeType.valueOf(words[turn]) : AcknowledgeType.ACCEPT;
                    consumer.acknowledge(record, action);
                    partitions.put(words[0] + " " + record.deliveryCount().get() + " " + action.name(), record.partition());
                }
                var outcomes = consumer.commitSync();
                partitions.forEach((line, partition) -> System.out.println(line + " " + isConfirmed(outcomes, partition)));
            }
        }
    }

    private static boolean isConfirmed(Map<TopicIdPartition, ? extends Optional<?>> outcomes, int partition) {
        return outcomes.entrySet().stream().anyMatch(one -> one.getKey().partition() == partition && one.getValue().isEmpty());
    }
}
