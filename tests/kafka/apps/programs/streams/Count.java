import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/** Writes each key's running count with Kafka Streams. Arguments: ADDRESS INPUT OUTPUT GROUP. */
public class Count {
    public static void main(String[] arguments) {
        var config = new Properties();
        config.put("bootstrap.servers", arguments[0]);
        config.put("application.id", arguments[3]);
        config.put("processing.guarantee", "exactly_once_v2");
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        config.put("state.dir", "state");
        // A cache would merge the updates of a key.
        config.put("statestore.cache.max.bytes", 0);
        // The successor of a killed process waits this long for its partitions.
        config.put("session.timeout.ms", 10_000);

        var builder = new StreamsBuilder();
        builder.<String, String>stream(arguments[1])
                .repartition()
                .groupByKey()
                .count(Materialized.as(Stores.inMemoryKeyValueStore("counts")))
                .toStream()
                .mapValues(count -> count.toString())
                .to(arguments[2]);
        var streams = new KafkaStreams(builder.build(), config);
        streams.setUncaughtExceptionHandler(_ -> StreamThreadExceptionResponse.REPLACE_THREAD);
        streams.start();
    }
}
