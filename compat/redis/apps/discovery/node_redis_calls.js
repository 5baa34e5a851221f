// The calls of observations.py, with node-redis.
const { createCluster, createSentinel, RESP_TYPES } = require("redis");
const { mode, addresses } = require("../environment");
const { lazy, log, receive, serve } = require("./calls");

const listener = (message, channel) => receive(channel, message);

async function sentinelCalls() {
  const connect = (options) =>
    createSentinel({ name: "mymaster", sentinelRootNodes: addresses, ...options })
      .on("error", log)
      .connect();
  const master = lazy(() => connect());
  const replica = lazy(() => connect({ replicaPoolSize: 1 }));
  return {
    set: async (key, value) => (await master()).set(key, value),
    get: async (key) => (await master()).get(key),
    replica_get: async (key) => (await replica()).get(key),
  };
}

async function clusterCalls() {
  const rootNodes = addresses.map((socket) => ({ socket }));
  const connect = (options) => createCluster({ rootNodes, ...options }).on("error", log).connect();
  const client = await connect();
  const reader = await connect({ useReplicas: true });
  const binary = client.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer });
  const at = (list, call) => Promise.all(list.map(async (n) => call(await client.nodeClient(n))));
  const primaries = (call) => at(client.masters, call);
  const nodes = (call) => at([...client.nodeByAddress.values()], call);
  const listeners = [];
  return {
    set: (key, value) => client.set(key, value),
    get: (key) => client.get(key),
    replica_get: (key) => reader.get(key),
    ping: () => nodes((node) => node.ping()),
    scan: async () => {
      const found = [];
      for await (const keys of client.scanIterator({ COUNT: 100 })) found.push(keys);
      return found;
    },
    keys: () => client.keys("*"),
    dbsize: () => client.dbSize(),
    randomkey: () => client.randomKey(),
    keyspace: () => primaries((node) => node.info("keyspace")),
    flushall: () => client.flushAll(),
    flushdb: () => client.flushDb(),
    mset: (...keys) => client.mSet(keys.map((key) => [key, key])),
    mget: (...keys) => client.mGet(keys),
    del: (...keys) => client.del(keys),
    script_load: (code) => client.scriptLoad(code),
    script_exists: (digest) => client.scriptExists([digest]),
    script_flush: () => client.scriptFlush(),
    evalsha: (digest, key) => client.evalSha(digest, { keys: [key] }),
    function_load: (code) => client.functionLoad(code),
    function_replace: (code) => client.functionLoad(code, { REPLACE: true }),
    function_list: () => client.functionList(),
    function_delete: (name) => client.functionDelete(name),
    function_flush: () => client.functionFlush(),
    function_dump: async () => (await binary.functionDump()).toString("hex"),
    function_restore: (dump) => client.functionRestore(Buffer.from(dump, "hex")),
    fcall: (name, key) => client.fCall(name, { keys: [key] }),
    config_set: (name, value) => client.configSet(name, value),
    wait: () => client.wait(1, 1000),
    subscribe: (channel, pattern) =>
      client.subscribe(channel, listener).then(() => client.pSubscribe(pattern, listener)),
    unsubscribe: (channel, pattern) =>
      client.unsubscribe(channel).then(() => client.pUnsubscribe(pattern)),
    subscribe_at_primaries: (pattern) =>
      primaries(async (node) => {
        const subscriber = await node.duplicate().on("error", log).connect();
        listeners.push(subscriber);
        await subscriber.pSubscribe(pattern, listener);
      }),
    unsubscribe_at_primaries: () => listeners.splice(0).forEach((each) => each.destroy()),
    ssubscribe: (channel) => client.sSubscribe(channel, listener),
    sunsubscribe: (channel) => client.sUnsubscribe(channel),
    publish: (channel, message) => client.publish(channel, message),
    spublish: (channel, message) => client.sPublish(channel, message),
    numsub: (channel) => nodes((node) => node.pubSubNumSub(channel)),
    numpat: () => nodes((node) => node.pubSubNumPat()),
    channels: (pattern) => nodes((node) => node.pubSubChannels(pattern)),
    shardnumsub: (channel) => nodes((node) => node.pubSubShardNumSub(channel)),
    shardchannels: (pattern) => nodes((node) => node.pubSubShardChannels(pattern)),
  };
}

(mode === "cluster" ? clusterCalls() : sentinelCalls()).then(serve);
