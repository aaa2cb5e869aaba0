import io.lettuce.core.LMoveArgs;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.api.sync.RedisListCommands;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.resource.ClientResources;

/** Drives Lettuce. */
public final class WithLettuce {
    private static final ClientResources THREADS = ClientResources.create();

    private WithLettuce() {}

    public static void main(String[] arguments) {
        Flow.run(arguments, WithLettuce::send, WithLettuce::receive);
    }

    private static RedisListCommands<String, String> connect(Flow flow) {
        var seeds = flow.addresses().stream().map(address -> RedisURI.create("redis://" + address)).toList();
        var sentinels = "redis-sentinel://" + String.join(",", flow.addresses()) + "#mymaster";
        return switch (flow.variant()) {
            case "sentinel" -> RedisClient.create(THREADS, sentinels).connect().sync();
            case "cluster" -> RedisClusterClient.create(THREADS, seeds).connect().sync();
            default -> RedisClient.create(THREADS, seeds.getFirst()).connect().sync();
        };
    }

    private static void send(Flow flow) throws InterruptedException {
        var redis = connect(flow);
        flow.sendForever(number -> redis.rpush(flow.readyKey(), number.toString()));
    }

    private static void receive(Flow flow) throws InterruptedException {
        var redis = connect(flow);
        flow.repeat(() -> {
            redis.blmove(flow.readyKey(), flow.takenKey(), LMoveArgs.Builder.leftRight(), Flow.BLOCK_SECONDS);
            for (var number : redis.lrange(flow.takenKey(), 0, -1)) {
                flow.received(number);
                redis.lrem(flow.takenKey(), 1, number);
            }
        });
    }
}
