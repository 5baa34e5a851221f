// Renews docs/images/ with a real cluster under load: `node screenshots.js`. Takes two minutes.
// It needs release builds, and a font for Chinese.

import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { PASSWORD, signIn, startBrowser, startCluster } from "./cluster.js";

const cluster = await startCluster("slowlog_threshold_us=50000");
const random = (below) => Math.floor(Math.random() * below);

function client(node, name, intervalMs, command) {
  const socket = connect(cluster.ports(node)[1], "127.0.0.1").setNoDelay().resume();
  socket.write(`AUTH "${PASSWORD}"\r\nCLIENT SETNAME ${name}\r\n`);
  setInterval(() => socket.write(`${command()}\r\n`), intervalMs);
}

for (let part = 0; part < 200; part++) {
  cluster.redis(
    "MSET",
    ...Array.from({ length: 4000 }, (_, at) => [`order:${part}:${at}`, 1]).flat(),
  );
}
const session = { user: 1042, name: "Ada", roles: ["buyer", "editor"], cart: { total: 59.9 } };
for (const command of [
  ...[1, 2, 3, 4].map((id) => ["SET", `session:${id}`, JSON.stringify(session), "EX", 2000 * id]),
  ...[1, 2, 3].map((id) => ["HSET", `user:${id}`, "name", "Ada", "visits", id]),
  ["RPUSH", "queue:mail", "welcome"],
  ["XADD", "queue:orders", "*", "item", 7],
  ["ZADD", "leaderboard", 310, "ada"],
  ["SADD", "tags", "new", "sale"],
]) {
  cluster.redis("-n", 1, ...command);
}
client(1, "storefront", 1, () => `GET product:${random(random(40))}`);
client(2, "checkout", 3, () => `HINCRBY cart:${random(500)} items 1`);
client(3, "mailer", 10, () => "INCR mails");
client(3, "reports", 70_000, () => "KEYS order:*");
await sleep(40_000);
cluster.kvctl("transfer");
await sleep(80_000);

const browser = await startBrowser();
for (const [view, colorScheme] of [
  ["overview", "light"],
  ["requests", "dark"],
  ["keys", "light"],
]) {
  const page = await browser.newPage({
    locale: "en-US",
    colorScheme,
    viewport: { width: 1200, height: 820 },
  });
  await signIn(page, cluster);
  await page.click(`[href="#${view}"]`);
  if (view === "keys") await page.goto(`${cluster.url(1)}#keys/1/session:2`);
  if (view === "requests") await page.locator(".plot").first().hover();
  await sleep(2000);
  await page.screenshot({
    path: fileURLToPath(new URL(`../../../docs/images/console-${view}.png`, import.meta.url)),
  });
}
await browser.close();
process.exit();
