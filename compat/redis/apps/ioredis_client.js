// Writes keys with ioredis. failover.py describes the variables and the output.
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { mode, addresses, username, password, tls } = require("./environment");

function connect() {
  if (mode === "sentinel") {
    const options = {
      name: "mymaster", sentinels: addresses, username, password, tls,
      sentinelUsername: username, sentinelPassword: password, sentinelTLS: tls,
      enableTLSForSentinelMode: Boolean(tls),
    };
    return new Redis(options);
  }
  if (mode === "cluster") {
    return new Redis.Cluster(addresses, { redisOptions: { username, password, tls } });
  }
  return new Redis({ ...addresses[0], username, password, tls });
}

async function main() {
  const client = connect().on("error", console.error);
  for (let number = 0; ; number++) {
    try {
      await client.set(process.env.PREFIX + number, number);
      console.log(`ok ${number} ${Date.now()}`);
    } catch (error) {
      console.log(`error ${error}`);
    }
    await sleep(20);
  }
}

main();
