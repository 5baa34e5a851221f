// Runs real nodes on free ports, and Chromium.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";

const BIN = process.env.SQUALL_BIN ?? fileURLToPath(new URL("../../../bin", import.meta.url));
export const PASSWORD = "sésame 开门";

/** Below the ephemeral range, where a client could take the port of a node that is down. */
async function freePorts(count) {
  const ports = [];
  for (let port = 32_000 + (process.pid % 600); ports.length < count; port++) {
    const server = createServer().listen(port, "127.0.0.1");
    await once(server, "listening").then(
      () => ports.push(port),
      () => {},
    );
    await new Promise((closed) => server.close(closed));
  }
  return ports;
}

/** Starts three nodes, and prepares a fourth. */
export async function startCluster(...settings) {
  const [dir, free, nodes] = [mkdtempSync(`${tmpdir()}/console-`), await freePorts(12), new Map()];
  const ports = (id) => free.slice(3 * id - 3, 3 * id);
  const lines = [`cluster_id=${"5a".repeat(16)}`, `password=${PASSWORD}`, ...settings];
  for (const id of [1, 2, 3, 4]) {
    lines.push(`node${id - 1}ip=127.0.0.1`);
    lines.push(
      ...["", "redis", "admin"].map((name, at) => `node${id - 1}${name}port=${ports(id)[at]}`),
    );
    writeFileSync(`${dir}/${id}.conf`, lines.join("\n"));
  }
  process.on("SIGTERM", () => process.exit(1));
  process.on("exit", () => {
    nodes.forEach((node) => node.kill("SIGKILL"));
    rmSync(dir, { recursive: true, maxRetries: 5 });
  });
  const run = (program, ...words) =>
    execFileSync(program, words, { encoding: "utf8", maxBuffer: 1 << 28 }).trim();
  const cluster = {
    ports,
    file: (id, name) => `${dir}/node-${id}/${name}`,
    url: (id) => `http://127.0.0.1:${ports(id)[2]}/`,
    start(id, ...options) {
      const words = ["node", "--id", id, "-f", `${dir}/${Math.max(3, id)}.conf`, "--data-dir", dir];
      nodes.set(id, spawn(`${BIN}/kvserver`, [...words, ...options], { stdio: "ignore" }));
      nodes.get(id).unref();
    },
    kill: (id) => nodes.get(id).kill("SIGKILL"),
    stop(id) {
      const node = nodes.get(id);
      node.ref();
      node.kill("SIGTERM");
      return once(node, "exit");
    },
    backUp(folder) {
      const words = ["-f", `${dir}/3.conf`, "backup", "run", "--to", `file://${dir}/${folder}`];
      nodes.set(folder, spawn(`${BIN}/kvctl`, words, { stdio: "ignore" }));
      return nodes.get(folder);
    },
    kvctl: (...words) => run(`${BIN}/kvctl`, "-f", `${dir}/3.conf`, "--timeout", 60, ...words),
    redis: (...words) =>
      run("redis-cli", "-p", ports(1)[1], "--no-auth-warning", "-a", PASSWORD, ...words),
  };
  [1, 2, 3].forEach((id) => cluster.start(id));
  cluster.kvctl("status", "--wait");
  return cluster;
}

export function startBrowser() {
  const onPath = () =>
    execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  return chromium.launch({ executablePath: process.env.CHROMIUM ?? onPath() });
}

/** Opens node 1's console, and signs in with the keyboard. */
export async function signIn(page, cluster, user = "default", password = PASSWORD) {
  page.setDefaultTimeout(60_000);
  await page.goto(cluster.url(1));
  await page.locator("[autocomplete=username]").fill(user);
  await page.keyboard.press("Tab");
  await page.keyboard.insertText(password);
  await page.keyboard.press("Enter");
}
