// The calls of observations.py, with ioredis.
const Redis = require("ioredis");
const { mode, addresses } = require("../environment");
const { log, receive, serve } = require("./calls");

function sentinelCalls() {
  // Without the detector, ioredis stays at a frozen master.
  const options = { name: "mymaster", sentinels: addresses, sentinelCommandTimeout: 2000 };
  const master = new Redis({ ...options, failoverDetector: true }).on("error", log);
  // Sentinel lists a frozen master as a healthy replica at first. Only the timeout leaves it.
  const replica = new Redis({ ...options, role: "slave", socketTimeout: 2000 }).on("error", log);
  return {
    set: (key, value) => master.set(key, value),
    get: (key) => master.get(key),
    replica_get: (key) => replica.get(key),
  };
}

function clusterCalls() {
  const connect = (options) => new Redis.Cluster(addresses, options).on("error", log);
  const client = connect();
  const reader = connect({ scaleReads: "slave" });
  const subscriber = connect({ shardedSubscribers: true });
  const receivePattern = (_, channel, message) => receive(channel, message);
  subscriber.on("message", receive).on("smessage", receive).on("pmessage", receivePattern);
  // ioredis leaves it to the application to send a command to several nodes.
  const primaries = (call) => Promise.all(client.nodes("master").map(call));
  const nodes = (call) => Promise.all(client.nodes("all").map(call));
  const listeners = [];
  return {
    set: (key, value) => client.set(key, value),
    get: (key) => client.get(key),
    replica_get: (key) => reader.get(key),
    ping: () => nodes((node) => node.ping()),
    scan: () => primaries((node) => node.scanStream({ count: 100 }).toArray()),
    keys: () => primaries((node) => node.keys("*")),
    dbsize: () => primaries((node) => node.dbsize()),
    randomkey: () => client.randomkey(),
    keyspace: () => primaries((node) => node.info("keyspace")),
    flushall: () => primaries((node) => node.flushall()),
    flushdb: () => primaries((node) => node.flushdb()),
    script_load: (code) => primaries((node) => node.script("LOAD", code)),
    script_exists: (digest) => primaries((node) => node.script("EXISTS", digest)),
    script_flush: () => primaries((node) => node.script("FLUSH")),
    evalsha: (digest, key) => client.evalsha(digest, 1, key),
    function_load: (code) => primaries((node) => node.function("LOAD", code)),
    function_replace: (code) => primaries((node) => node.function("LOAD", "REPLACE", code)),
    function_list: () => primaries((node) => node.function("LIST")),
    function_delete: (name) => primaries((node) => node.function("DELETE", name)),
    function_flush: () => primaries((node) => node.function("FLUSH")),
    function_dump: async () =>
      (await client.nodes("master")[0].functionBuffer("DUMP")).toString("hex"),
    function_restore: (dump) =>
      primaries((node) => node.function("RESTORE", Buffer.from(dump, "hex"))),
    fcall: (name, key) => client.fcall(name, 1, key),
    config_set: (name, value) => nodes((node) => node.config("SET", name, value)),
    wait: () => primaries((node) => node.wait(1, 1000)),
    subscribe: (channel, pattern) =>
      Promise.all([subscriber.subscribe(channel), subscriber.psubscribe(pattern)]),
    unsubscribe: (channel, pattern) =>
      Promise.all([subscriber.unsubscribe(channel), subscriber.punsubscribe(pattern)]),
    subscribe_at_primaries: (pattern) =>
      primaries((node) => {
        const listener = node.duplicate().on("error", log).on("pmessage", receivePattern);
        listeners.push(listener);
        return listener.psubscribe(pattern);
      }),
    unsubscribe_at_primaries: () => listeners.splice(0).forEach((each) => each.disconnect()),
    ssubscribe: (channel) => subscriber.ssubscribe(channel),
    sunsubscribe: (channel) => subscriber.sunsubscribe(channel),
    publish: (channel, message) => client.publish(channel, message),
    spublish: (channel, message) => client.spublish(channel, message),
    numsub: (channel) => nodes((node) => node.pubsub("NUMSUB", channel)),
    numpat: () => nodes((node) => node.pubsub("NUMPAT")),
    channels: (pattern) => nodes((node) => node.pubsub("CHANNELS", pattern)),
    shardnumsub: (channel) => nodes((node) => node.pubsub("SHARDNUMSUB", channel)),
    shardchannels: (pattern) => nodes((node) => node.pubsub("SHARDCHANNELS", pattern)),
  };
}

serve(mode === "cluster" ? clusterCalls() : sentinelCalls());
