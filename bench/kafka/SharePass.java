import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;

import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Share consumers with default settings accept a backlog. Its middle 80% is timed, which excludes joining. */
final class SharePass {
    private record Sample(long records, long nanos, double brokerCpu, double clientCpu) {}

    private final Workload workload;
    private final String group = "bench-" + UUID.randomUUID();
    private final AtomicLong received = new AtomicLong();
    private volatile Sample first;
    private volatile Sample last;

    SharePass(Workload workload) {
        this.workload = workload;
    }

    Map<String, ?> run(Callable<?> afterLeadIn) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", workload.address()))) {
            var reset = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
            var resource = new ConfigResource(ConfigResource.Type.GROUP, group);
            admin.incrementalAlterConfigs(Map.of(resource, List.of(reset))).all().get();
        }
        afterLeadIn.call();
        var pool = Executors.newCachedThreadPool();
        try {
            for (var done : pool.invokeAll(Collections.<Callable<Void>>nCopies(workload.shareConsumers(), this::consume))) {
                done.get();
            }
        } finally {
            pool.shutdown();
        }
        long records = last.records() - first.records();
        return Map.of(
                "records_per_second", records * 1e9 / (last.nanos() - first.nanos()),
                "broker_cpu_us", (last.brokerCpu() - first.brokerCpu()) / records,
                "client_cpu_us", (last.clientCpu() - first.clientCpu()) / records);
    }

    private Void consume() throws TimeoutException {
        Map<String, Object> settings = Map.of("bootstrap.servers", workload.address(), "group.id", group);
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(workload.timeoutSeconds());
        try (var consumer = new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(workload.topics());
            while (last == null) {
                if (System.nanoTime() > deadline) {
                    throw new TimeoutException("received " + received + " of " + workload.maxRecords() + " records");
                }
                count(consumer.poll(Duration.ofMillis(100)).count());
            }
        }
        return null;
    }

    private synchronized void count(int records) {
        long total = received.addAndGet(records);
        if (first == null && total >= workload.maxRecords() / 10) {
            first = sample(total);
        } else if (last == null && total >= workload.maxRecords() / 10 * 9) {
            last = sample(total);
        }
    }

    private Sample sample(long records) {
        double clientCpu = Pass.cpuMicros(List.of(ProcessHandle.current().pid()));
        return new Sample(records, System.nanoTime(), Pass.cpuMicros(workload.brokers()), clientCpu);
    }
}
