"""The calls of observations.py, with Valkey GLIDE."""

import contextlib
from typing import Any

import glide_sync as glide
from calls import ADDRESSES, MODE, TIMEOUT_SECONDS, Calls, serve

OPTIONS = {
    "addresses": [glide.NodeAddress(host, port) for host, port in ADDRESSES],
    "request_timeout": TIMEOUT_SECONDS * 1000,
}
FROM_REPLICAS = {"read_from": glide.ReadFrom.PREFER_REPLICA}


def standalone_calls() -> Calls:
    """GLIDE looks for the primary only when it connects, so each call has a new client."""

    def run(*command: str, **options: object) -> object:
        client = glide.GlideClient.create(glide.GlideClientConfiguration(**OPTIONS, **options))
        with contextlib.closing(client):
            return client.custom_command(list(command))

    return {
        "set": lambda key, value: run("SET", key, value),
        "get": lambda key: run("GET", key),
        "replica_get": lambda key: run("GET", key, **FROM_REPLICAS),
    }


def cluster_calls() -> Calls:
    def connect(**options: object) -> Any:
        configuration = glide.GlideClusterClientConfiguration(**OPTIONS, **options)
        return glide.GlideClusterClient.create(configuration)

    client, reader = connect(), connect(**FROM_REPLICAS)
    wait_ms = TIMEOUT_SECONDS * 1000

    def scan() -> list[bytes]:
        cursor, found = glide.ClusterScanCursor(), []
        while not cursor.is_finished():
            cursor, keys = client.scan(cursor, count=100)
            found += keys
        return found

    return {
        "set": client.set,
        "get": client.get,
        "replica_get": reader.get,
        "ping": lambda: client.ping(route=glide.AllNodes()),
        "scan": scan,
        "keys": lambda: client.custom_command(["KEYS", "*"]),
        "dbsize": client.dbsize,
        "randomkey": client.random_key,
        "keyspace": lambda: client.info([glide.InfoSection.KEYSPACE]),
        "flushall": client.flushall,
        "flushdb": client.flushdb,
        "mset": lambda *keys: client.mset({key: key for key in keys}),
        "mget": lambda *keys: client.mget(list(keys)),
        "del": lambda *keys: client.delete(list(keys)),
        "script_load": lambda code: client.custom_command(["SCRIPT", "LOAD", code]),
        "script_exists": lambda digest: client.script_exists([digest]),
        "script_flush": client.script_flush,
        "evalsha": lambda digest, key: client.custom_command(["EVALSHA", digest, "1", key]),
        "function_load": client.function_load,
        "function_replace": lambda code: client.function_load(code, replace=True),
        "function_list": client.function_list,
        "function_delete": client.function_delete,
        "function_flush": client.function_flush,
        "function_dump": lambda: client.function_dump().hex(),
        "function_restore": lambda dump: client.function_restore(bytes.fromhex(dump)),
        "fcall": lambda name, key: client.fcall(name, [key]),
        "config_set": lambda name, value: client.config_set({name: value}),
        "wait": lambda: client.wait(1, 1000),
        "subscribe": lambda channel, pattern: [
            client.subscribe({channel}, wait_ms),
            client.psubscribe({pattern}, wait_ms),
        ],
        "unsubscribe": lambda channel, pattern: [
            client.unsubscribe({channel}, wait_ms),
            client.punsubscribe({pattern}, wait_ms),
        ],
        "ssubscribe": lambda channel: client.ssubscribe({channel}, wait_ms),
        "sunsubscribe": lambda channel: client.sunsubscribe({channel}, wait_ms),
        "publish": lambda channel, message: client.publish(message, channel),
        "spublish": lambda channel, message: client.publish(message, channel, sharded=True),
        "messages": lambda: [
            found.channel + b" " + found.message
            for found in iter(client.try_get_pubsub_message, None)
        ],
        "numsub": lambda channel: client.pubsub_numsub([channel]),
        "numpat": client.pubsub_numpat,
        "channels": client.pubsub_channels,
        "shardnumsub": lambda channel: client.pubsub_shardnumsub([channel]),
        "shardchannels": client.pubsub_shardchannels,
    }


serve(cluster_calls() if MODE == "cluster" else standalone_calls())
