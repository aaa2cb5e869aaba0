import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.locks.LockSupport;

import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.LongSerializer;

/** Sends keyed 1 KiB records with the default settings. Latency ends at receipt if paced, else at acknowledgement. */
final class Pass implements AutoCloseable {
    private final Workload workload;
    private final KafkaProducer<Long, byte[]> producer;
    private final Latencies latencies = new Latencies();
    private final byte[] value = new byte[1024];
    private long transactionStartNanos;
    private boolean isInTransaction;

    Pass(Workload workload) {
        this.workload = workload;
        var settings = new HashMap<String, Object>(Map.of("bootstrap.servers", workload.address()));
        if (workload.commitMillis() != null) {
            settings.put("transactional.id", "bench-" + UUID.randomUUID());
        }
        producer = new KafkaProducer<>(settings, new LongSerializer(), new ByteArraySerializer());
        new Random(1).nextBytes(value);
    }

    Map<String, Number> run(Callable<?> afterLeadIn) throws Exception {
        if (workload.commitMillis() != null) {
            producer.initTransactions();
        }
        var partitions = workload.topics().stream()
                .flatMap(topic -> producer.partitionsFor(topic).stream())
                .map(info -> new TopicPartition(info.topic(), info.partition()))
                .toList();
        var receiver = workload.rate() > 0 ? new Receiver(workload, partitions, latencies) : null;
        try (receiver) {
            // Connections, producer state and fetch sessions are set up before the measurement.
            partitions.forEach(partition -> send(partition.topic(), partition.partition(), System.nanoTime()));
            commit();
            latencies.await(partitions.size(), workload.timeoutSeconds());
            double leadInShare = workload.leadInSeconds() / (workload.leadInSeconds() + workload.seconds());
            long leadIn = Math.round(workload.maxRecords() * leadInShare);
            measure(workload.leadInSeconds(), leadIn);
            afterLeadIn.call();
            return measure(workload.seconds(), workload.maxRecords() - leadIn);
        }
    }

    private Map<String, Number> measure(double seconds, long maxRecords) throws Exception {
        var self = List.of(ProcessHandle.current().pid());
        double brokerCpu = cpuMicros(workload.brokers());
        double clientCpu = cpuMicros(self);
        long start = System.nanoTime();
        int sent = 0;
        for (; sent < maxRecords && System.nanoTime() - start < seconds * 1e9; sent++) {
            send(workload.topics().get(sent % workload.topics().size()), null, awaitDue(start, sent));
        }
        commit();
        var histogram = latencies.await(sent, workload.timeoutSeconds());
        return Map.of(
                "records", sent,
                "records_per_second", sent * 1e9 / (System.nanoTime() - start),
                "broker_cpu_us", (cpuMicros(workload.brokers()) - brokerCpu) / sent,
                "client_cpu_us", (cpuMicros(self) - clientCpu) / sent,
                "p50_ms", histogram.getValueAtPercentile(50) / 1e6,
                "p90_ms", histogram.getValueAtPercentile(90) / 1e6,
                "p99_ms", histogram.getValueAtPercentile(99) / 1e6);
    }

    /** Latency starts at the scheduled time, which avoids coordinated omission. */
    private long awaitDue(long start, int index) {
        if (workload.rate() == 0) {
            return System.nanoTime();
        }
        long due = start + index * 1_000_000_000L / workload.rate();
        while (due - System.nanoTime() > 0) {
            LockSupport.parkNanos(due - System.nanoTime());
        }
        return due;
    }

    private void send(String topic, Integer partition, long due) {
        if (workload.commitMillis() != null && !isInTransaction) {
            producer.beginTransaction();
            isInTransaction = true;
            transactionStartNanos = System.nanoTime();
        }
        producer.send(new ProducerRecord<>(topic, partition, due, value), (_, error) -> {
            if (error != null) {
                latencies.fail(error);
            } else if (workload.rate() == 0) {
                latencies.complete(due);
            }
        });
        if (isInTransaction && System.nanoTime() - transactionStartNanos >= workload.commitMillis() * 1_000_000L) {
            commit();
        }
    }

    private void commit() {
        if (isInTransaction) {
            producer.commitTransaction();
            isInTransaction = false;
        }
    }

    static double cpuMicros(List<Long> processes) {
        return processes.stream()
                .map(id -> ProcessHandle.of(id)
                        .flatMap(process -> process.info().totalCpuDuration())
                        .orElseThrow(() -> new IllegalStateException("process " + id + " has exited")))
                .mapToDouble(time -> time.toNanos() / 1e3)
                .sum();
    }

    @Override
    public void close() {
        producer.close(Duration.ofSeconds(workload.timeoutSeconds()));
    }
}
