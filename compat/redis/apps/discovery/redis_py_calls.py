"""The calls of observations.py, with redis-py."""

from typing import Any

from calls import ADDRESSES, MODE, TIMEOUT_SECONDS, Calls, serve
from redis.cluster import ClusterNode, LoadBalancingStrategy, RedisCluster
from redis.sentinel import Sentinel

TIMEOUTS = {"socket_timeout": TIMEOUT_SECONDS, "socket_connect_timeout": TIMEOUT_SECONDS}


def sentinel_calls() -> Calls:
    # With the default retries, one call would wait a minute for a frozen node.
    options = {**TIMEOUTS, "retry": None}
    sentinel = Sentinel(ADDRESSES, sentinel_kwargs=options, **options)
    master, replica = sentinel.master_for("mymaster"), sentinel.slave_for("mymaster")
    return {"set": master.set, "get": master.get, "replica_get": replica.get}


def cluster_calls() -> Calls:
    def connect(**options: object) -> Any:
        nodes = [ClusterNode(host, port) for host, port in ADDRESSES]
        return RedisCluster(startup_nodes=nodes, **TIMEOUTS, **options)

    client = connect()
    reader = connect(load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN_REPLICAS)
    primaries, nodes = {"target_nodes": client.PRIMARIES}, {"target_nodes": client.ALL_NODES}
    shards = client.pubsub()
    subscribers: list[Any] = []

    def subscribe(channel: str, pattern: str) -> None:
        subscribers.append(client.pubsub())
        subscribers[-1].subscribe(channel)
        subscribers[-1].psubscribe(pattern)

    def subscribe_at_primaries(pattern: str) -> None:
        for node in client.get_primaries():
            subscribers.append(client.pubsub(node))
            subscribers[-1].psubscribe(pattern)

    def unsubscribe(*_: str) -> None:
        while subscribers:
            subscribers.pop().close()

    def messages() -> list[bytes]:
        reads = [subscriber.get_message for subscriber in subscribers]
        reads += [shards.get_sharded_message] * len(shards.node_pubsub_mapping)
        found = [message for read in reads for message in iter(read, None)]
        return [m["channel"] + b" " + m["data"] for m in found if m["type"].endswith("message")]

    return {
        "set": client.set,
        "get": client.get,
        "replica_get": reader.get,
        "ping": lambda: client.ping(**nodes),
        "scan": lambda: list(client.scan_iter(count=100)),
        "keys": lambda: client.keys(**primaries),
        "dbsize": lambda: client.dbsize(**primaries),
        "randomkey": client.randomkey,
        "keyspace": lambda: [
            f"keys={node.redis_connection.info('keyspace').get('db0', {}).get('keys', 0)}"
            for node in client.get_primaries()
        ],
        "flushall": client.flushall,
        "flushdb": client.flushdb,
        "mset": lambda *keys: client.mset_nonatomic({key: key for key in keys}),
        "mget": lambda *keys: client.mget_nonatomic(keys),
        "del": client.delete,
        "script_load": client.script_load,
        "script_exists": client.script_exists,
        "script_flush": client.script_flush,
        "evalsha": lambda digest, key: client.evalsha(digest, 1, key),
        "function_load": client.function_load,
        "function_replace": lambda code: client.function_load(code, replace=True),
        "function_list": client.function_list,
        "function_delete": client.function_delete,
        "function_flush": client.function_flush,
        "function_dump": lambda: client.function_dump().hex(),
        "function_restore": lambda dump: client.function_restore(bytes.fromhex(dump)),
        "fcall": lambda name, key: client.fcall(name, 1, key),
        "config_set": lambda name, value: client.config_set(name, value, **nodes),
        "wait": lambda: client.wait(1, 1000, **primaries),
        "subscribe": subscribe,
        "unsubscribe": unsubscribe,
        "subscribe_at_primaries": subscribe_at_primaries,
        "unsubscribe_at_primaries": unsubscribe,
        "ssubscribe": shards.ssubscribe,
        "sunsubscribe": shards.sunsubscribe,
        "publish": client.publish,
        "spublish": client.spublish,
        "messages": messages,
        "numsub": lambda channel: client.pubsub_numsub(channel, **nodes),
        "numpat": lambda: client.pubsub_numpat(**nodes),
        "channels": lambda pattern: client.pubsub_channels(pattern, **nodes),
        "shardnumsub": lambda channel: client.pubsub_shardnumsub(channel, **nodes),
        "shardchannels": lambda pattern: client.pubsub_shardchannels(pattern, **nodes),
    }


serve(cluster_calls() if MODE == "cluster" else sentinel_calls())
