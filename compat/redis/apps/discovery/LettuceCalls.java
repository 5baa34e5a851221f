// The calls of observations.py, with Lettuce. programs.py describes the lines.

import io.lettuce.core.*;
import io.lettuce.core.api.sync.RedisCommands;
import io.lettuce.core.cluster.*;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode.NodeFlag;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.stream.Collectors;

public class LettuceCalls {
    static final Duration TIMEOUT = Duration.ofSeconds(2);
    static final Map<String, Function<String[], Object>> calls = new HashMap<>();
    static final LinkedBlockingQueue<String> inbox = new LinkedBlockingQueue<>();

    static class Listener extends RedisPubSubAdapter<String, String> {
        public void message(String channel, String message) {
            inbox.add(channel + " " + message);
        }

        public void message(String pattern, String channel, String message) {
            message(channel, message);
        }

        public void smessage(String channel, String message) {
            message(channel, message);
        }
    }

    static void action(String name, java.util.function.Consumer<String[]> call) {
        calls.put(name, a -> {
            call.accept(a);
            return null;
        });
    }

    static void sentinelCalls(List<RedisURI> addresses) {
        var builder = RedisURI.builder().withSentinelMasterId("mymaster").withTimeout(TIMEOUT);
        addresses.forEach(builder::withSentinel);
        var client = RedisClient.create();
        var master = MasterReplica.connect(client, StringCodec.UTF8, builder.build());
        var replica = MasterReplica.connect(client, StringCodec.UTF8, builder.build());
        replica.setReadFrom(ReadFrom.REPLICA);
        calls.put("set", a -> master.sync().set(a[0], a[1]));
        calls.put("get", a -> master.sync().get(a[0]));
        calls.put("replica_get", a -> replica.sync().get(a[0]));
    }

    record Nodes(RedisClusterClient cluster,
            io.lettuce.core.cluster.api.StatefulRedisClusterConnection<String, String> connection,
            Predicate<RedisClusterNode> filter) {
        List<Object> each(Function<RedisCommands<String, String>, Object> call) {
            return cluster.getPartitions().stream().filter(filter)
                    .map(node -> call.apply(connection.getConnection(node.getNodeId()).sync()))
                    .toList();
        }
    }

    static void clusterCalls(List<RedisURI> addresses) {
        // By default Lettuce never reads the topology again, and keeps failed nodes in it.
        var refresh = ClusterTopologyRefreshOptions.builder().enableAllAdaptiveRefreshTriggers()
                .adaptiveRefreshTriggersTimeout(Duration.ofMillis(500))
                .refreshTriggersReconnectAttempts(1).build();
        var cluster = RedisClusterClient.create(addresses);
        // With the validation, the first MOVED to a node that has returned is an error.
        cluster.setOptions(ClusterClientOptions.builder().topologyRefreshOptions(refresh)
                .validateClusterNodeMembership(false)
                .nodeFilter(node -> !node.is(NodeFlag.FAIL)).build());
        var connection = cluster.connect();
        var client = connection.sync();
        var reader = cluster.connect();
        reader.setReadFrom(ReadFrom.REPLICA);
        var subscriber = cluster.connectPubSub();
        subscriber.addListener(new Listener());
        var listener = cluster.connectPubSub();
        listener.addListener(new Listener());
        listener.setNodeMessagePropagation(true);
        var primaries = new Nodes(cluster, connection, node -> node.is(NodeFlag.UPSTREAM));
        var nodes = new Nodes(cluster, connection, node -> true);
        var hex = HexFormat.of();

        calls.put("set", a -> client.set(a[0], a[1]));
        calls.put("get", a -> client.get(a[0]));
        calls.put("replica_get", a -> reader.sync().get(a[0]));
        calls.put("ping", a -> nodes.each(node -> node.ping()));
        calls.put("scan",
                a -> ScanIterator.scan(client, ScanArgs.Builder.limit(100)).stream().toList());
        calls.put("keys", a -> client.keys("*"));
        calls.put("dbsize", a -> client.dbsize());
        calls.put("randomkey", a -> client.randomkey());
        calls.put("keyspace", a -> primaries.each(node -> node.info("keyspace")));
        calls.put("flushall", a -> client.flushall());
        calls.put("flushdb", a -> client.flushdb());
        calls.put("mset",
                a -> client.mset(Arrays.stream(a).collect(Collectors.toMap(k -> k, k -> k))));
        calls.put("mget", a -> client.mget(a).stream().map(v -> v.getValueOrElse(null)).toList());
        calls.put("del", a -> client.del(a));
        calls.put("script_load", a -> client.scriptLoad(a[0]));
        calls.put("script_exists", a -> primaries.each(node -> node.scriptExists(a[0])));
        calls.put("script_flush", a -> client.scriptFlush());
        calls.put("evalsha", a -> client.evalsha(a[0], ScriptOutputType.VALUE, a[1]));
        calls.put("function_load", a -> primaries.each(node -> node.functionLoad(a[0])));
        calls.put("function_replace", a -> primaries.each(node -> node.functionLoad(a[0], true)));
        calls.put("function_list", a -> primaries.each(node -> node.functionList()));
        calls.put("function_flush",
                a -> primaries.each(node -> node.functionFlush(FlushMode.SYNC)));
        calls.put("function_dump", a -> hex.formatHex(client.functionDump()));
        calls.put("function_restore",
                a -> primaries.each(node -> node.functionRestore(hex.parseHex(a[0]))));
        calls.put("fcall", a -> client.fcall(a[0], ScriptOutputType.VALUE, a[1]));
        calls.put("config_set", a -> nodes.each(node -> node.configSet(a[0], a[1])));
        calls.put("wait", a -> primaries.each(node -> node.waitForReplication(1, 1000)));
        action("subscribe", a -> {
            subscriber.sync().subscribe(a[0]);
            subscriber.sync().psubscribe(a[1]);
        });
        action("unsubscribe", a -> {
            subscriber.sync().unsubscribe(a[0]);
            subscriber.sync().punsubscribe(a[1]);
        });
        action("subscribe_at_primaries", a -> listener.sync().upstream().commands().psubscribe(a));
        action("unsubscribe_at_primaries",
                a -> listener.sync().upstream().commands().punsubscribe(a));
        action("ssubscribe", a -> subscriber.sync().ssubscribe(a));
        action("sunsubscribe", a -> subscriber.sync().sunsubscribe(a));
        calls.put("publish", a -> client.publish(a[0], a[1]));
        calls.put("spublish", a -> client.spublish(a[0], a[1]));
        calls.put("messages", a -> {
            var messages = new ArrayList<String>();
            inbox.drainTo(messages);
            return messages;
        });
        calls.put("numsub", a -> nodes.each(node -> node.pubsubNumsub(a)));
        calls.put("numpat", a -> nodes.each(node -> node.pubsubNumpat()));
        calls.put("channels", a -> nodes.each(node -> node.pubsubChannels(a[0])));
        calls.put("shardnumsub", a -> nodes.each(node -> node.pubsubShardNumsub(a)));
        calls.put("shardchannels", a -> nodes.each(node -> node.pubsubShardChannels(a[0])));
    }

    static String json(Object value) {
        if (value instanceof Map<?, ?> map) {
            return json(map.values());
        }
        if (value instanceof Collection<?> items) {
            return items.stream().map(LettuceCalls::json).toList().toString();
        }
        if (value == null || value instanceof Number || value instanceof Boolean) {
            return String.valueOf(value);
        }
        return '"' + value.toString().replaceAll("[\"\\\\\\p{Cntrl}]", " ") + '"';
    }

    public static void main(String[] arguments) {
        var addresses = Arrays.stream(System.getenv("ADDRESSES").split(","))
                .map(address -> RedisURI.create("redis://" + address)).toList();
        addresses.forEach(address -> address.setTimeout(TIMEOUT));
        if (System.getenv("MODE").equals("cluster")) {
            clusterCalls(addresses);
        } else {
            sentinelCalls(addresses);
        }
        for (var input = new Scanner(System.in); input.hasNextLine();) {
            var words = input.nextLine().replace("\\n", "\n").split("\t");
            var call = calls.get(words[1]);
            var values = Arrays.copyOfRange(words, 2, words.length);
            String reply;
            try {
                reply = call == null ? "" : "\"value\": " + json(call.apply(values));
            } catch (RuntimeException error) {
                reply = "\"error\": " + json(error);
            }
            System.out.println("reply " + words[0] + " {" + reply + "}");
        }
        System.exit(0);
    }
}
