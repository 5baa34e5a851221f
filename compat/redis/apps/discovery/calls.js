// Runs the calls that arrive at standard input. programs.py describes the lines.
const readline = require("node:readline");

const inbox = [];
const receive = (channel, message) => inbox.push(`${channel} ${message}`);
const log = (error) => console.error(String(error));

// Connects at the first use, so that a failure is the reply of a call.
function lazy(connect) {
  let client;
  return () => (client ??= connect());
}

function serve(clientCalls) {
  const calls = { ...clientCalls, messages: () => inbox.splice(0) };
  process.on("unhandledRejection", log);
  const lines = readline.createInterface({ input: process.stdin }).on("close", process.exit);
  lines.on("line", async (line) => {
    const [number, name, ...args] = line.replaceAll("\\n", "\n").split("\t");
    let reply;
    try {
      reply = name in calls ? { value: (await calls[name](...args)) ?? null } : {};
    } catch (error) {
      reply = { error: String(error) };
    }
    console.log(`reply ${number} ${JSON.stringify(reply)}`);
  });
}

module.exports = { lazy, log, receive, serve };
