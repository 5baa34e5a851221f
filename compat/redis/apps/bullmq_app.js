// A BullMQ producer, or with the argument `work` a worker. applications.py describes the files.
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { mode, addresses, username, password } = require("./environment");

let connection = {
  name: "mymaster", sentinels: addresses, username, password,
  sentinelUsername: username, sentinelPassword: password,
};
if (mode !== "sentinel") {
  connection = { ...addresses[0], username, password };
}
const record = (file, job) => fs.appendFileSync(file, `${job}\n`);

async function perform({ data }) {
  await sleep(20);
  record("ran", data.job);
}

async function produce() {
  const queue = new Queue("jobs", { connection }).on("error", console.error);
  for (let job = 0; !fs.existsSync("stop"); job++) {
    try {
      await queue.add("record", { job });
      record("acknowledged", job);
    } catch (error) {
      console.error(error);
      record("errors", job);
    }
    await sleep(fs.existsSync("ran") ? 10 : 500);
  }
  await queue.close();
}

if (process.argv[2] === "work") {
  new Worker("jobs", perform, { connection }).on("error", console.error);
} else {
  produce();
}
