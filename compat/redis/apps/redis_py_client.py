"""Writes keys with redis-py. failover.py describes the variables and the output."""

import itertools
import os
import time

from journal import ADDRESSES, LOGIN, MODE
from redis import Redis
from redis.cluster import ClusterNode, RedisCluster
from redis.sentinel import Sentinel

addresses, login = ADDRESSES, LOGIN
if MODE == "sentinel":
    sentinel = Sentinel(addresses, sentinel_kwargs=login, **login)
    client = sentinel.master_for("mymaster")
elif MODE == "cluster":
    nodes = [ClusterNode(host, port) for host, port in addresses]
    client = RedisCluster(startup_nodes=nodes, **login)
else:
    client = Redis(*addresses[0], **login)

for number in itertools.count():
    try:
        client.set(f"{os.environ['PREFIX']}{number}", number)
        print("ok", number, time.time_ns() // 1_000_000, flush=True)
    except Exception as error:
        print("error", type(error).__name__, error, flush=True)
    time.sleep(0.02)
