// Renews docs/images/ with a real cluster under load: `node screenshots.js`. Takes two minutes.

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
client(1, "storefront", 1, () => `GET product:${random(random(40))}`);
client(2, "checkout", 3, () => `HINCRBY cart:${random(500)} items 1`);
client(3, "mailer", 10, () => "INCR mails");
client(3, "reports", 70_000, () => "KEYS order:*");
await sleep(120_000);

const browser = await startBrowser();
for (const [view, colorScheme] of [
  ["overview", "light"],
  ["requests", "dark"],
]) {
  const page = await browser.newPage({
    locale: "en-US",
    colorScheme,
    viewport: { width: 1200, height: 820 },
  });
  await signIn(page, cluster);
  await page.click(`[href="#${view}"]`);
  await sleep(2000);
  await page.screenshot({
    path: fileURLToPath(new URL(`../../../docs/images/console-${view}.png`, import.meta.url)),
  });
}
await browser.close();
process.exit();
