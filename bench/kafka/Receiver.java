import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.LongDeserializer;

/** A consumer with the default settings. It starts at the end of each partition, and reads a key as the send time. */
final class Receiver implements AutoCloseable {
    private final KafkaConsumer<Long, byte[]> consumer;
    private final Duration timeout;
    private final CompletableFuture<Void> polling;

    Receiver(Workload workload, List<TopicPartition> partitions, Latencies latencies) {
        Map<String, Object> settings = Map.of("bootstrap.servers", workload.address());
        timeout = Duration.ofSeconds(workload.timeoutSeconds());
        consumer = new KafkaConsumer<>(settings, new LongDeserializer(), new ByteArrayDeserializer());
        consumer.assign(partitions);
        consumer.endOffsets(partitions, timeout).forEach(consumer::seek);
        polling = CompletableFuture.runAsync(() -> poll(latencies), task -> new Thread(task, "receiver").start());
    }

    private void poll(Latencies latencies) {
        try (consumer) {
            while (true) {
                consumer.poll(timeout).forEach(record -> latencies.complete(record.key()));
            }
        } catch (WakeupException _) {
            // The pass is over.
        } catch (RuntimeException error) {
            latencies.fail(error);
        }
    }

    @Override
    public void close() {
        consumer.wakeup();
        polling.orTimeout(timeout.toSeconds(), TimeUnit.SECONDS).join();
    }
}
