// The console in Chromium, against one real cluster. The scenarios run in order.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readdirSync, readFileSync, truncateSync } from "node:fs";
import { createServer, request } from "node:http";
import { test } from "node:test";
import axe from "axe-core";
import { PASSWORD, signIn, startBrowser, startCluster } from "./cluster.js";
import { largeOverview } from "./overview.js";

const MARKUP = `<img src=x onerror="document.title='run'"></script>键 مفتاح 🔑 {0}`;
const cluster = await startCluster(
  "slowlog_threshold_us=3600000000",
  "election_timeout_ms=1500",
  "leader_wait_timeout_ms=30000",
);
const { redis, kvctl } = cluster;
const browser = await startBrowser();
let page;

const see = (text) => page.getByText(text).first().waitFor();
const press = (name) => page.getByRole("button", { name, exact: true }).first().press("Enter");
const row = (text) => page.getByRole("row", { name: text }).first().waitFor();

const idle = () => page.locator("[aria-busy=true]").first().waitFor({ state: "detached" });
const texts = (selector) => page.locator(selector).allTextContents();
const heading = (name) => page.getByRole("heading", { name, exact: true }).waitFor();

/** Opens a key by its URL. */
async function visit(database, key) {
  await page.locator("nav a").first().waitFor();
  await page.evaluate((hash) => (location.hash = hash), `keys/${database}/${key}`);
  await page.locator(".key-panel h2", { hasText: new RegExp(`^${key}$`) }).waitFor();
  await idle();
}

/** Runs a line in the command line, and returns its reply. */
async function enter(line, answer) {
  await page.getByLabel("Command", { exact: true }).fill(line);
  await page.keyboard.press("Enter");
  if (answer) await press(answer);
  await idle();
  return (await texts(".transcript pre")).at(-1);
}

async function open(view) {
  await page.locator(`nav [href="#${view}"]`).press("Enter");
  await page.locator(`[href="#${view}"][aria-current]`).waitFor();
}

async function confirm(name, ...inputs) {
  if (name) await press(name);
  for (const [at, text] of inputs.entries())
    await page.locator("dialog[open] :is(input, textarea)").nth(at).fill(String(text));
  await press("Confirm");
}

const change = (...words) => confirm(...words).then(() => see("Done."));

async function assertAccessible() {
  const { violations } = await page.evaluate(`${axe.source}; axe.run()`);
  assert.deepEqual(
    violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`),
    [],
  );
  assert(await page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "too wide");
}

const scenario = (name, { user, password, ...options }, steps) =>
  test(name, async () => {
    const faults = [];
    page = await browser.newPage({ locale: "en-US", ...options });
    page.on("pageerror", (error) => faults.push(error.message));
    page.on(
      "console",
      (line) => /Security Policy|attribute/.test(line.text()) && faults.push(line.text()),
    );
    try {
      await signIn(page, cluster, user, password);
      await steps();
      assert.deepEqual(faults, []);
      assert.equal(await page.locator("img").count(), 0);
    } catch (error) {
      console.error(faults, await page.innerText("body"));
      throw error;
    } finally {
      await page.close();
    }
  });

async function post(action, { user = "default", password = PASSWORD, ...headers } = {}) {
  const options = { method: "POST", headers: { "Content-Type": "application/json", ...headers } };
  const sent = request(`${cluster.url(1)}console`, options).end(
    JSON.stringify({ user, password, action }),
  );
  return (await once(sent, "response"))[0].resume().statusCode;
}

await test("every text has its Chinese", () => {
  const folder = new URL("../../src/node/admin/console/page/", import.meta.url);
  const read = (name) => readFileSync(new URL(name, folder), "utf8");
  const chinese = new Function(`${read("chinese.js")} return CHINESE`)();
  const texts = [
    ...readdirSync(folder)
      .map(read)
      .join()
      .matchAll(/\bt\(\s*"(.*?)"/g),
  ].map(([, text]) => text);
  assert(texts.length > 100);
  assert.deepEqual(
    texts.filter((text) => !chinese[text]),
    [],
  );
  const withoutValues = (text) => text.replace(/\{\w*\}/g, "{}");
  const balancer = withoutValues(read("../../../../../balancer/src/display.rs"));
  const sentences = new Function(`${read("chinese.js")} return CHINESE_OF_BALANCER`)();
  for (const text of Object.keys(sentences))
    assert(balancer.includes(`"${withoutValues(text)}"`), `the balancer no longer says: ${text}`);
});

await scenario("a wrong password shows no view", { password: "wrong" }, async () => {
  await see("The user or the password is wrong.");
  assert.equal(await page.locator("nav a").count(), 0);
  await assertAccessible();
});

await scenario(
  "the overview names the health, the leader, the slow request and the client",
  {},
  async () => {
    await see("The cluster is healthy");
    await row(/^\d leader/);
    redis("ACL", "SETUSER", "<b>店铺</b>", "on", `>${PASSWORD}`, "~shop:*", "+@read");
    redis("CONFIG", "SET", "slowlog-log-slower-than", 0);
    redis("--user", "<b>店铺</b>", "-r", 30, "KEYS", MARKUP);
    redis("CONFIG", "SET", "slowlog-log-slower-than", -1);
    await see(`KEYS ${MARKUP} from <b>店铺</b>@127.0.0.1`);
    await see("Use SCAN");
    await page.locator("dd", { hasText: "<b>店铺</b>" }).waitFor();
    const chart = page.getByRole("img", { name: /Commands per second: the peak is [1-9]/ });
    await chart.hover();
    await page.locator(".tooltip", { hasText: "Node 3" }).waitFor();
    await page.mouse.move(0, 0);
    await page.getByRole("group", { name: "Memory" }).press("End");
    assert.match((await texts(".tooltip")).join(), /^\d\d:\d\d:\d[05]Node 1.*\d MiB/);
    for (const tick of await texts("[aria-label=Memory] [text-anchor=end]"))
      assert.match(tick, /^0$|^([2468]|\d*[05]) MiB$/);
    await chart.click({ position: { x: (await chart.boundingBox()).width - 2, y: 50 } });
    await page.getByLabel("The minute around").selectOption({ index: 30 });
    await see("None.");
    await page.getByLabel("The minute around").selectOption("Whole period");
    await row(/^KEYS KEYS 30/);
  },
);

await scenario("keys with markup, any script and any bytes are edited unchanged", {}, async () => {
  redis("SET", MARKUP, MARKUP, "EX", 9000);
  redis("--quoted-input", "SET", '"raw\\xff"', '"\\x00\\r\\\\\\xfe"');
  await open("keys");
  await press(MARKUP);
  await change("Edit", `${MARKUP}\n\\x41`);
  assert.equal(redis("GET", MARKUP), `${MARKUP}\n\\x41`);
  assert(redis("TTL", MARKUP) > 0);
  await change("Set expiry", "");
  assert.equal(redis("TTL", MARKUP), "-1");
  redis("SET", MARKUP, "of another client");
  await confirm("Edit", "mine");
  await see("Not saved");
  await press("raw\\xff");
  await see("\\x00\\x0d\\x5c\\xfe");
  await change("Edit");
  assert.equal(redis("--quoted-input", "--no-raw", "GET", '"raw\\xff"'), '"\\x00\\r\\\\\\xfe"');
  await change("Delete");
  assert.equal(redis("DBSIZE"), "1");
});

await scenario("collections of every type are created, changed and paged", {}, async () => {
  await open("keys");
  await page.getByLabel("Database").selectOption("3");
  const reads = {
    hash: ["HGETALL"],
    list: ["LRANGE", 0, -1],
    set: ["SMEMBERS"],
    zset: ["ZRANGE", 0, -1, "WITHSCORES"],
    stream: ["XRANGE", "-", "+"],
    array: ["ARSCAN", 0, 9],
  };
  for (const [type, [read, ...range]] of Object.entries(reads)) {
    const values = (value) => (["list", "set"].includes(type) ? [value] : [value, value]);
    await press("New key");
    await page.locator("dialog select").selectOption(type);
    await confirm(null, type);
    await confirm(null, ...values(1));
    await heading(type);
    await change("Add", ...values(2));
    await change("Remove");
    if (!["set", "stream"].includes(type)) await change("Edit", 7);
    const expected = {
      hash: /^\d\n7$/,
      list: /^7$/,
      set: /^\d$/,
      zset: /^2\n7$/,
      stream: /^.*\n2\n2$/,
      array: /^2\n7$/,
    };
    assert.match(redis("-n", 3, read, type, ...range), expected[type]);
  }
  redis("-n", 3, "RPUSH", "list", ...Array(120).fill("x"), "last");
  await press("Search");
  await press("list");
  await press("Next page");
  await row("121 last");
  await press("Previous page");
  await row("99 x");
  redis("-n", 3, "HSET", "hash", ...Array.from({ length: 600 }, (_, at) => `f${at}`));
  await press("hash");
  await page.getByLabel("Find elements").fill("f598");
  await page.keyboard.press("Enter");
  await idle();
  assert.deepEqual(await texts("td bdi"), ["f598", "f599"]);
  redis("-n", 3, "XADD", "stream", "9999999999999-0", "latest", 1);
  await press("stream");
  await page.getByLabel("Order").selectOption("Newest first");
  await page.locator("tbody tr:first-child", { hasText: "latest" }).waitFor();
  redis("-n", 3, "ARSET", "array", "9007199254740993", ...Array(100).fill("x"));
  redis("-n", 3, "ARSET", "array", "18446744073709551614", "end");
  await press("array");
  await row("9007199254740993 x");
  await press("Next page");
  await row("18446744073709551614 end");
});

await scenario("a document is edited, and a filter takes an item", {}, async () => {
  redis("-n", 9, "JSON.SET", "document", "$", '{"z":1.0,"a":["中"]}');
  redis("-n", 9, "BF.ADD", "filter", "first");
  await visit(9, "document");
  await press("Edit");
  const text = await page.locator("dialog[open] textarea").inputValue();
  await change(null, text.replace("1.0", "2.0"));
  assert.equal(redis("-n", 9, "JSON.GET", "document"), '{"z":2.0,"a":["中"]}');
  await visit(9, "filter");
  await change("Add", "second");
  await row("Number of items inserted 2");
  await assertAccessible();
  redis("-n", 9, "FLUSHDB");
});

await scenario("text with Windows line ends is readable, and keeps them", {}, async () => {
  const text = "\ufeff第一行\r\nC:\\第二行";
  redis("-n", 4, "SET", "note", text);
  await open("keys");
  await page.getByLabel("Database").selectOption("4");
  await press("note");
  await see("第一行\\x0d C:\\x5c第二行");
  await change("Edit");
  assert.equal(redis("-n", 4, "STRLEN", "note"), String(Buffer.byteLength(text)));
  redis("-n", 4, "FLUSHDB");
});

await scenario("a search finds a name or a rare pattern among many keys", {}, async () => {
  const fill = "for n = 1, 1000 do redis.call('SET', ARGV[1] .. ':' .. n, 1) end";
  for (let part = 0; part < 20; part++) redis("-n", 4, "EVAL", fill, 0, part);
  redis("-n", 4, "MSET", "rare", 1, "a[1]", 1);
  await open("keys");
  await page.getByLabel("Database").selectOption("4");
  await see("The search is not finished.");
  await press("Scan all");
  await see("Keys: 20,002");
  assert.deepEqual((await texts(".folder")).slice(0, 3), ["0:", "1:", "2:"]);
  await press("7:");
  await press("Show more (900 left)");
  await page.locator(".entry", { hasText: /^string7:200∞\d+ B$/ }).waitFor();
  await press("Search in 7:");
  await see("Keys: 1,000 of 20,002");
  for (const [pattern, key] of [
    ["rare", "rare"],
    ["a[1]", "a[1]"],
    ["*are", "rare"],
  ]) {
    await page.getByLabel("Pattern").fill(pattern);
    await press("Search");
    await page.getByRole("button", { name: key, exact: true }).waitFor();
    assert.deepEqual(await texts("button.key"), [key]);
  }
  redis("-n", 4, "FLUSHDB");
});

await scenario("collections beyond the size of a reply are shown in part", {}, async () => {
  const adds = {
    hash: "'HSET', KEYS[1], n, long",
    list: "'RPUSH', KEYS[1], long",
    set: "'SADD', KEYS[1], long",
    zset: "'ZADD', KEYS[1], n, long",
    stream: "'XADD', KEYS[1], '*', n, long",
  };
  await open("keys");
  for (const [type, add] of Object.entries(adds)) {
    const script = `local n = 1 local long = string.rep('y', 4300000) redis.call(${add})`;
    redis("-n", 4, "EVAL", script, 1, type);
  }
  await page.getByLabel("Database").selectOption("4");
  for (const type of Object.keys(adds)) {
    await press(type);
    await see("Only the start of long elements is shown.");
    const buttons = await page.locator("td button").allInnerTexts();
    assert.deepEqual(buttons, ["hash", "stream"].includes(type) ? ["View", "Remove"] : ["View"]);
    await press("View");
    await page.locator("dialog [aria-label='Next page']").click();
    await see("Page 2");
    assert.equal((await texts("dialog pre"))[0], "y".repeat(65_536));
    await press("Close");
    await change("Delete");
  }
  assert.equal(redis("-n", 4, "DBSIZE"), "0");
});

await scenario("JSON is laid out as it is stored, and long text is paged whole", {}, async () => {
  const json = `{"id":12345678901234567890,"id":[1.10,1e400,{ }],"a\\"}":"<b>,\\u0041"}`;
  const long = "a键🔑".repeat(9000) + "!";
  redis("-n", 4, "MSET", "json", json, "long", `_${"_".repeat(5)}${long}`);
  await visit(4, "json");
  const lines = [
    ...["{", '  "id": 12345678901234567890,', '  "id": [', "    1.10,", "    1e400,", "    {}"],
    ...["  ],", '  "a\\"}": "<b>,\\u0041"', "}", ""],
  ];
  assert.deepEqual(await texts(".viewer pre"), [lines.join("\n")]);
  await change("Edit");
  assert.equal(redis("-n", 4, "GET", "json"), json);
  await press("Hex");
  await see("00000000 7b 22 69 64");
  await visit(4, "long");
  const [first] = await texts(".viewer pre");
  await press("Last page");
  await idle();
  assert.equal(first + (await texts(".viewer pre")), redis("-n", 4, "GET", "long"));
  redis("-n", 4, "FLUSHDB");
});

await scenario("each key has a URL, and looking at it is no use of it", {}, async () => {
  redis("-n", 4, "--quoted-input", "SET", '"a/b?%41 #\\xff"', "odd", "EX", 9000);
  redis("-n", 4, "SET", "", "empty");
  redis("-n", 4, "SET", "cold", "unused");
  const idleSeconds = () => Number(redis("-n", 4, "OBJECT", "IDLETIME", "cold"));
  await visit(4, "cold");
  await press("a/b?%41 #\\xff");
  await see("Expires in 2 h");
  const url = page.url();
  assert.match(url, /#keys\/4\/a%2Fb%3F%2541%20%23%FF$/);
  await press('""');
  await see("empty");
  await page.goBack();
  await see("odd");
  await page.goto("about:blank");
  await signIn(page, { url: () => url });
  await see("odd");
  while (idleSeconds() < 2) await page.waitForTimeout(100);
  await press("cold");
  await see("unused");
  assert(idleSeconds() >= 2);
  await change("Rename", "warm");
  await heading("warm");
  redis("-n", 4, "FLUSHDB");
});

await scenario("a key of an unknown type is listed, and can be deleted", {}, async () => {
  redis("-n", 4, "SET", "new", 1);
  await page.route("**/console", (route) =>
    route.request().postDataJSON().action.facts
      ? route.fulfill({ json: [{ type: "later", ttl_ms: -1, bytes: 1 }] })
      : route.continue(),
  );
  await visit(4, "new");
  await see("The console cannot show this type.");
  await change("Delete");
  assert.equal(redis("-n", 4, "DBSIZE"), "0");
});

await scenario("the command line quotes, asks and refuses", {}, async () => {
  await open("command");
  assert.equal(await enter("select 4"), "OK");
  assert.equal(await enter(`rpush 'a b' "<img src=x>键\\xff\\n" ''`), "(integer) 2");
  assert.equal(await enter('LRANGE "a b" 0 -1'), '1) "<img src=x>键\\xff\\n"\n2) ""');
  assert.equal(await enter("incrby n 9007199254740993"), "(integer) 9007199254740993");
  assert.match(await enter("info server"), /^# Server\nredis_version/);
  assert.match(await enter('get "open'), /quote is not closed/);
  assert.match(await enter("blpop none 0"), /does not run BLPOP/);
  assert.match(await enter("subscribe news"), /does not run SUBSCRIBE/);
  assert.equal(await enter("flushdb", "Cancel"), "Not run.");
  assert.equal(redis("-n", 4, "DBSIZE"), "2");
  assert.equal(await enter('"\\x46lushdb"', "Confirm"), "OK");
  assert.equal(redis("-n", 4, "DBSIZE"), "0");
  const input = page.getByLabel("Command", { exact: true });
  for (const key of ["ArrowUp", "ArrowUp", "ArrowUp", "ArrowDown"]) await input.press(key);
  assert.equal(await input.inputValue(), "flushdb");
  await see("FLUSHDB [");
  await assertAccessible();
});

await scenario(
  "a restricted user sees only keys, and cannot exceed its rules",
  { user: "<b>店铺</b>" },
  async () => {
    await page.locator(".badge", { hasText: "?" }).waitFor();
    assert.doesNotMatch(redis("ACL", "LOG"), /onerror/);
    await press(MARKUP);
    await see("NOPERM");
    assert.deepEqual(await page.locator("nav a").allInnerTexts(), ["Keys", "Command line"]);
    await open("command");
    assert.equal(await enter("get shop:1"), "(nil)");
    for (const line of ["get other", "set shop:1 1", "flushall"])
      assert.match(await enter(line), /NOPERM/);
    await open("keys");
    await idle();
    for (const name of ["history", "availability"])
      assert.equal(await post({ [name]: { period_ms: 1 } }, { user: "<b>店铺</b>" }), 403);
    redis("ACL", "SETUSER", "watcher", "on", `>${PASSWORD}`, "+slowlog|get", "+client|list");
    const fibers = { page: { node: 2, path: "/fibers" } };
    assert.equal(await post(fibers, { user: "<b>店铺</b>" }), 403);
    assert.equal(await post(fibers, { user: "watcher" }), 200);
    for (const action of ["backup", { remove: 2 }])
      assert.equal(await post(action, { user: "watcher" }), 403);
    assert.equal(await post(fibers, { password: "" }), 401);
    redis("ACL", "DELUSER", "<b>店铺</b>");
    await press("Search");
    await see("Sign in with a user");
  },
);

await scenario("another site gets nothing in, even with the password", {}, async () => {
  const action = { command: { database: 0, arguments: ["SET", "foreign", "1"] } };
  const site = createServer((_, response) => response.end("another site"))
    .listen(0, "127.0.0.1")
    .unref();
  await once(site, "listening");
  await page.goto(`http://127.0.0.1:${site.address().port}/`);
  const body = JSON.stringify({ user: "default", password: PASSWORD, action });
  for (const mode of ["cors", "no-cors"]) {
    const options = { method: "POST", mode, body, headers: { "Content-Type": "application/json" } };
    await page.evaluate(
      (words) => fetch(...words).catch(() => {}),
      [`${cluster.url(1)}console`, options],
    );
  }
  assert.equal(await post(action, { Origin: "http://site.example" }), 403);
  assert.equal(await post(action, { Host: "site.example" }), 403);
  assert.equal(await post(action, { "Content-Type": "text/plain" }), 405);
  assert.equal(redis("EXISTS", "foreign"), "0");
  assert.equal(await post(action), 200);
});

await scenario("another node shows its fibers and flame graphs", {}, async () => {
  await open("fibers");
  await row("monitor-1");
  await page.locator("option").nth(2).waitFor({ state: "attached" });
  assert.equal(await page.getByRole("combobox").inputValue(), "1");
  await page.getByRole("combobox").selectOption("2");
  await row("monitor-2");
  await press("Flame graph of waiting");
  await see("all, 100 %");
  assert.deepEqual(await texts(".legend small"), ["fiber", "program", "runtime", "wait"]);
  assert.match((await texts("button.kind-program")).join("\n"), /^Applier::run, /m);
  assert.doesNotMatch((await texts("button.kind-runtime")).join(), /_\[r\]/);
  await page.locator(".frames button").nth(1).press("Enter");
  assert.equal(await page.getByText("all, 100 %").count(), 0);
  await press("Flame graph of computing");
  await see("Flame graph of computing: node 2");
});

await scenario("the overview shows an archive until it is forgotten", {}, async () => {
  const backups = cluster.backUp("归档");
  await row(/^file:.* up to date \d/);
  await assertAccessible();
  backups.kill("SIGKILL");
  await once(backups, "exit");
  kvctl("backup", "forget");
  await page.getByText("Continuous backups").waitFor({ state: "detached" });
});

await scenario("the overview shows the nodes that have cold values", {}, async () => {
  await row(/leader/);
  assert.equal(await page.getByText("Hot and cold values").count(), 0);
  const sizes = { hot_bytes: 2 ** 20, hot_bytes_max: 2 ** 24, cold_bytes: 2 ** 30 };
  const unused = { hit_rate: null, read_p50_us: null, read_p99_us: null };
  const used = { hit_rate: 0.975, read_p50_us: 90, read_p99_us: 2000, write_amplification: 12 };
  await page.route("**/console", async (route) => {
    if (!route.request().postDataJSON().action.report) return route.continue();
    const report = await (await route.fetch()).json();
    report.nodes[1].Ok.status.tiers = { ...sizes, ...used };
    report.nodes[2].Ok.status.tiers = { ...sizes, ...unused, write_amplification: null };
    await route.fulfill({ json: report });
  });
  await row(/^1 1 MiB 16 MiB 1 GiB 97.5\s% 90 µs 2 ms 12$/);
  await row("2 1 MiB 16 MiB 1 GiB – – – –");
  await assertAccessible();
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

const phone = { locale: "zh-CN", colorScheme: "dark", viewport: { width: 340, height: 700 } };
for (const [name, options, title] of [
  ["desktop", {}, "Overview"],
  ["dark Chinese phone", phone, "概览"],
]) {
  await scenario(`every view is accessible on a ${name}`, options, async () => {
    await see(title);
    for (const view of ["requests", "overview", "availability", "keys", "fibers", "members"]) {
      await open(view);
      if (view === "keys") await press(MARKUP);
      await (view === "keys" ? see("of another client") : row(/./));
      await assertAccessible();
    }
    await page.locator("td button").first().press("Enter");
    await assertAccessible();
  });
}

await scenario("members change and a backup is saved, each after a question", {}, async () => {
  await open("members");
  await press("Remove: node 3");
  await page.keyboard.press("Enter");
  cluster.start(4, "--join");
  const [rpc, ...ports] = cluster.ports(4);
  await change("Add a node", 4, `127.0.0.1:${rpc}`, ...ports);
  await change("Promote: node 4");
  await change("Make leader: node 4");
  await row(/^4 leader/);
  await change("Remove: node 4");
  kvctl("status", "--wait");
  assert.deepEqual(
    JSON.parse(kvctl("member", "list", "--json")).members.map(({ node_id }) => node_id),
    [1, 2, 3],
  );
  const [download] = await Promise.all([page.waitForEvent("download"), change("Save a snapshot")]);
  assert.equal(JSON.parse(kvctl("snapshot", "status", await download.path(), "--json")).keys, 8);
});

await scenario(
  "the page follows a failover, the loss of the majority and of its own node",
  {},
  async () => {
    kvctl("transfer", 2);
    await row(/^2 leader/);
    cluster.kill(2);
    await row(/^2 unreachable/);
    await row(/^[13] leader/);
    cluster.kill(3);
    await see("The cluster is unavailable");
    cluster.kill(1);
    await page.getByRole("link", { name: "Node 3" }).waitFor();
    [1, 2, 3].forEach((id) => cluster.start(id));
    await row(/^\d leader/);
    await see("The cluster was unavailable for");
    await open("availability");
    await see(/^\d\d?\.\d{4} % available/);
    await page.getByRole("img", { name: /^Cluster: .*failing/ }).waitFor();
  },
);

await scenario("charts outlast a restart, and a node outlasts their damage", {}, async () => {
  const stored = async () => {
    const action = { history: { period_ms: 3_600_000 } };
    const data = { user: "default", password: PASSWORD, action };
    const { nodes } = await (await page.request.post(`${cluster.url(1)}console`, { data })).json();
    return nodes;
  };
  let before;
  while (!(before = (await stored())[1].Ok).points.length) await page.waitForTimeout(200);
  await Promise.all([1, 2, 3].map(cluster.stop));
  const stoppedMs = Date.now();
  truncateSync(cluster.file(2, "history.bin"), 30);
  [1, 2, 3].forEach((id) => cluster.start(id));
  kvctl("status", "--wait");
  let after;
  while (!(after = await stored())[2]?.Ok) await page.waitForTimeout(200);
  assert.deepEqual(after[1].Ok.points[0], before.points[0]);
  assert.deepEqual(after[1].Ok.elections[0], before.elections[0]);
  assert(after[2].Ok.elections.every(({ at_ms }) => at_ms > stoppedMs - 1000));
  await page.getByLabel("Period").selectOption("Last 7 days");
  await page
    .locator("svg text", { hasText: /^[A-Z][a-z]{2} \d+$/ })
    .first()
    .waitFor();
  await page.getByRole("group", { name: "Memory" }).press("End");
  await page.locator(".tooltip", { hasText: /Node \d elected, term \d+/ }).waitFor();
});

await scenario("the overview lists databases and partitions after a split", {}, async () => {
  await row(/^\d leader/);
  assert.equal(await page.getByRole("heading", { name: "Partitions" }).count(), 0);
  await open("placement");
  await heading("The cluster has no partitions");
  await open("overview");
  redis("-n", 9, "FLUSHDB");
  ["a", "b", "c"].forEach((key) => redis("-n", 9, "SET", key, 1));
  kvctl("database", "split", 9, "--into", 2, "--force");
  await row(/^9 2 3 /);
  await row(/database 9, slots 0-8191 Node \d 3\/3/);
  await row(/databases 0-8, 10-15 Node \d/);
  await assertAccessible();
});

await scenario("the backup of a store with partitions is a tar file", {}, async () => {
  await open("members");
  const [download] = await Promise.all([page.waitForEvent("download"), change("Save a snapshot")]);
  assert.match(download.suggestedFilename(), /\.tar$/);
  const dir = cluster.file(1, "../");
  execFileSync("tar", ["-xf", await download.path(), "-C", dir]);
  const { partitions } = JSON.parse(kvctl("snapshot", "status", `${dir}squall-backup`, "--json"));
  const divided = partitions.filter(({ scope }) => scope.startsWith("database 9,"));
  assert.deepEqual([partitions.length, divided[0].keys + divided[1].keys], [3, 3]);
});

await scenario("the map follows the balancer, and totals stay the cluster's", {}, async () => {
  const mark = (name) => page.getByRole("img", { name });
  await open("placement");
  await see("The cluster is balanced");
  assert.deepEqual([await mark(/: leader$/).count(), await mark(/: voter$/).count()], [3, 6]);
  kvctl("balance", "pause");
  kvctl("node", "set", 2, "--rack", "north", "--weight", 150);
  kvctl("database", "set", 9, "--replicas", 1);
  await see("The balancer is paused");
  await row("Rack north");
  await row(/^2 ★ up 150/);
  await row(/^remove partition \d from node \d it has 3 replicas/);
  await assertAccessible();
  kvctl("balance", "resume");
  await see("The cluster is balanced");
  assert.equal(await mark(/^Partition/).count(), 5);

  await open("overview");
  await row(/^9 2 3 /);
  await row(/database 9, slots 0-8191 Node \d 1\/1/);
  const { partitions } = JSON.parse(kvctl("partition", "list", "--json"));
  const keys = partitions.reduce((sum, { keys }) => sum + keys, 0);
  assert.equal(
    await page.locator("dt:text-is('Keys') + dd").innerText(),
    keys.toLocaleString("en"),
  );
});

await scenario("the map of 30 nodes and 64 partitions fits, with every state", {}, async () => {
  await page.route("**/console", async (route) => {
    if (!route.request().postDataJSON().action.report) return route.continue();
    const report = await (await route.fetch()).json();
    await route.fulfill({ json: { ...report, overview: largeOverview() } });
  });
  await open("placement");
  for (const name of [
    "Partition 64 on node 1: leader",
    "Partition 64 on node 25: copy without a vote",
    "Partition 65 on node 2: leaving",
    "Partition 65 on node 7: joining, 25 %",
    "Partition 67 on node 12: down",
    "Partition 69 on node 6: voter, pinned",
  ])
    await page.locator(`[aria-label="${name}"]`).waitFor();
  const places = ["a", "b", "c"].map((rack) => `Site east · Rack ${rack}`);
  assert.deepEqual(await texts("[scope=rowgroup]"), [...places, "Standby site west"]);
  assert.deepEqual(await texts(".map thead .critical"), ["83"]);
  for (const text of ["192 MiB of 768 MiB", "Obstacle: node 5 is full", "Further steps: 3"])
    await see(text);
  assert(
    await page.locator(".map").evaluate((map) => map.offsetWidth <= map.parentNode.clientWidth),
  );
  await page.emulateMedia({ colorScheme: "dark" });
  await page.setViewportSize({ width: 390, height: 800 });
  await press("中文");
  await see("节点 2 正在排空");
  await assertAccessible();
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

await browser.close();
