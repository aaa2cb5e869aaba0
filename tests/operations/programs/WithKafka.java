import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.security.scram.ScramLoginModule;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Feeds a transactional consume-transform-produce loop, and reads its output. Arguments: ADDRESS USER PASSWORD. */
public final class WithKafka {
    private static final String NAME = "java";
    private static final String INPUT = NAME + "-input";
    private static final String OUTPUT = NAME + "-output";
    private static final Duration POLL_TIMEOUT = Duration.ofSeconds(1);

    private final Map<String, Object> login;

    private WithKafka(String address, String user, String password) {
        var module = ScramLoginModule.class.getName() + " required username=\"%s\" password=\"%s\";";
        login = Map.of(
                "bootstrap.servers", address, "security.protocol", "SASL_PLAINTEXT", "sasl.mechanism", "SCRAM-SHA-512",
                "sasl.jaas.config", module.formatted(user, password));
    }

    public static void main(String[] arguments) {
        var application = new WithKafka(arguments[0], arguments[1], arguments[2]);
        Events.spawn(application::feed);
        Events.spawn(application::transform);
        Events.spawn(application::read);
    }

    private KafkaProducer<String, String> producer(Map<String, Object> settings) {
        var config = new HashMap<>(login);
        config.putAll(settings);
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    private KafkaConsumer<String, String> consumer(Map<String, Object> settings) {
        var config = new HashMap<>(login);
        config.putAll(settings);
        config.putAll(Map.of(
                "isolation.level", "read_committed", "enable.auto.commit", false, "auto.offset.reset", "earliest"));
        return new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    }

    private Void feed() throws Exception {
        var producer = producer(Map.of());
        for (long number = 1; ; number++) {
            Events.emit(NAME, "sent", number);
            producer.send(new ProducerRecord<>(INPUT, "key-" + number, Long.toString(number))).get();
            Events.emit(NAME, "confirmed", number);
            Thread.sleep(Events.SEND_INTERVAL_MS);
        }
    }

    private Void transform() {
        var producer = producer(Map.of("transactional.id", NAME));
        var consumer = consumer(Map.of("group.id", NAME));
        producer.initTransactions();
        consumer.subscribe(List.of(INPUT));
        while (true) {
            var records = consumer.poll(POLL_TIMEOUT);
            if (records.isEmpty()) {
                continue;
            }
            producer.beginTransaction();
            try {
                records.forEach(record -> producer.send(new ProducerRecord<>(OUTPUT, record.key(), record.value())));
                producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                producer.commitTransaction();
            } catch (KafkaException error) {
                error.printStackTrace();
                // After a fatal error, this throws too.
                producer.abortTransaction();
                records.partitions().forEach(part -> consumer.seek(part, records.records(part).getFirst().offset()));
            }
        }
    }

    /** Reads outside a group, so that no rebalance repeats a record. */
    private Void read() {
        var consumer = consumer(Map.of());
        var partitions = consumer.partitionsFor(OUTPUT).stream();
        consumer.assign(partitions.map(info -> new TopicPartition(OUTPUT, info.partition())).toList());
        while (true) {
            consumer.poll(POLL_TIMEOUT).forEach(record -> Events.emit(NAME, "received", record.value()));
        }
    }
}
