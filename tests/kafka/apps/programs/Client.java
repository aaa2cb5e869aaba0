import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Drives the Java client. Arguments: produce|consume ADDRESS TOPIC GROUP [PROTOCOL]. Each line is one value. */
public class Client {
    public static void main(String[] arguments) throws IOException {
        if (arguments[0].equals("produce")) {
            produce(arguments[1], arguments[2]);
        } else {
            consume(arguments[1], arguments[2], arguments[3], arguments.length > 4 ? arguments[4] : "classic");
        }
    }

    static void produce(String address, String topic) throws IOException {
        Map<String, Object> config = Map.of("bootstrap.servers", address);
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
                var input = new BufferedReader(new InputStreamReader(System.in))) {
            input.lines().forEach(line -> producer.send(new ProducerRecord<>(topic, line, line), (position, error) -> {
                if (error != null) {
                    error.printStackTrace();
                    Runtime.getRuntime().halt(1);
                }
            }));
        }
    }

    static void consume(String address, String topic, String group, String protocol) {
        Map<String, Object> config = Map.of(
                "bootstrap.servers", address, "group.id", group, "group.protocol", protocol,
                "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (true) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> System.out.println(record.value()));
            }
        }
    }
}
