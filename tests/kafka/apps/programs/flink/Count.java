import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.Optional;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.reader.deserializer.KafkaRecordDeserializationSchema;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;

/**
 * Writes each key's running count with Flink's exactly-once sink. Arguments: ADDRESS INPUT OUTPUT GROUP.
 *
 * <p>Checkpoints are beside the working directory, so that the next process resumes from the last one.
 */
public class Count {
    public static void main(String[] arguments) throws Exception {
        String address = arguments[0], input = arguments[1], output = arguments[2], group = arguments[3];
        var checkpoints = Files.createDirectories(Path.of("").toAbsolutePath().resolveSibling("checkpoints"));
        var config = new Configuration();
        config.setString("execution.checkpointing.dir", checkpoints.toUri().toString());
        config.setString("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
        config.setString("rest.bind-address", "127.0.0.1");
        config.setString("jobmanager.bind-host", "127.0.0.1");
        config.setString("io.tmp.dirs", Path.of("").toAbsolutePath().toString());
        latest(checkpoints).ifPresent(path -> config.setString("execution.state-recovery.path", path.toString()));

        var source = KafkaSource.<Tuple2<String, Long>>builder()
                .setBootstrapServers(address)
                .setTopics(input)
                .setGroupId(group)
                .setDeserializer(new Ones())
                .build();
        KafkaRecordSerializationSchema<Tuple2<String, Long>> serializer =
                (count, _, _) -> new ProducerRecord<>(output, bytes(count.f0), bytes(count.f1));
        var sink = KafkaSink.<Tuple2<String, Long>>builder()
                .setBootstrapServers(address)
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(group)
                .setRecordSerializer(serializer)
                .build();

        var environment = StreamExecutionEnvironment.createLocalEnvironment(2, config);
        environment.enableCheckpointing(500);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "input")
                .keyBy(one -> one.f0, Types.STRING)
                .sum(1)
                .sinkTo(sink);
        environment.execute();
    }

    static byte[] bytes(Object value) {
        return value.toString().getBytes(StandardCharsets.UTF_8);
    }

    /** A complete checkpoint has the file JOB/chk-NUMBER/_metadata. Numbers continue after a recovery. */
    static Optional<Path> latest(Path checkpoints) throws IOException {
        try (var files = Files.walk(checkpoints)) {
            return files.filter(file -> file.endsWith("_metadata"))
                    .map(Path::getParent)
                    .max(Comparator.comparing(one -> Long.valueOf(one.getFileName().toString().split("-")[1])));
        }
    }

    /** Turns each record into its key and a count of one. */
    static final class Ones implements KafkaRecordDeserializationSchema<Tuple2<String, Long>> {
        private static final long serialVersionUID = 1;

        @Override
        public void deserialize(ConsumerRecord<byte[], byte[]> record, Collector<Tuple2<String, Long>> collector) {
            collector.collect(Tuple2.of(new String(record.key(), StandardCharsets.UTF_8), 1L));
        }

        @Override
        public TypeInformation<Tuple2<String, Long>> getProducedType() {
            return Types.TUPLE(Types.STRING, Types.LONG);
        }
    }
}
