import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;

import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Usage: Sharer ADDRESS GROUP TOPIC[,TOPIC...]. It stops at the first byte of its input.
 *
 * <p>A value such as "7,RENEW,REJECT" lists what to do each time that the record is returned; afterwards it is accepted.
 * Each record is printed with its delivery count, the action, and whether the broker has confirmed that.
 */
public final class Sharer {
    private record Position(String topic, int partition, long offset) {}

    private Sharer() {}

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", arguments[0], "group.id", arguments[1], "share.acknowledgement.mode", "explicit");
        var seen = new HashMap<String, Integer>();
        var unconfirmed = new HashMap<Position, Queue<String>>();
        try (var consumer = new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.setAcknowledgementCommitCallback((partitions, error) -> partitions.forEach((partition, offsets) -> {
                for (long offset : offsets) {
                    var lines = unconfirmed.get(new Position(partition.topic(), partition.partition(), offset));
                    System.out.println(lines.remove() + " " + (error == null));
                }
            }));
            consumer.subscribe(List.of(arguments[2].split(",")));
            while (System.in.available() == 0) {
                boolean renews = false;
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    String[] words = new String(record.value(), StandardCharsets.UTF_8).split(",");
                    int turn = seen.merge(words[0], 1, Integer::sum);
                    var action = turn < words.length ? AcknowledgeType.valueOf(words[turn]) : AcknowledgeType.ACCEPT;
                    consumer.acknowledge(record, action);
                    renews |= action == AcknowledgeType.RENEW;
                    var position = new Position(record.topic(), record.partition(), record.offset());
                    unconfirmed.computeIfAbsent(position, _ -> new ArrayDeque<>())
                            .add(words[0] + " " + record.deliveryCount().get() + " " + action.name());
                }
                // In commitSync, the 4.3 client stalls for good unless the last broker to respond has had a renewal.
                if (renews) {
                    consumer.commitAsync();
                } else {
                    consumer.commitSync();
                }
            }
        }
    }
}
