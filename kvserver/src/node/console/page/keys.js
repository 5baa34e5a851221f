// Browses and edits keys. A "binary" is a string with one character for each byte.

const PAGE = 100;
const STRING_BYTES_MAX = 65_536;

/** @param {string} text */
const toBinary = (text) =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

/** Returns null for bytes that a text field would change. @param {string} binary */
function toText(binary) {
  const text = new TextDecoder().decode(Uint8Array.from(binary, (byte) => byte.charCodeAt(0)));
  return toBinary(text) === binary && !/[^\P{Cc}\t\n]/u.test(text) ? text : null;
}

/** @param {string} binary */
const readable = (binary) =>
  toText(binary) ??
  binary.replace(/[^ -~]|\\/g, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);

/** Asks for a binary under each label, and returns null if the user cancels.
 * @type {(question: string, labels: string[], old?: string[]) => Promise<string[] | null>} */
async function askFor(question, labels, old = labels.map(() => "")) {
  const inputs = old.map((binary) =>
    h(
      "textarea",
      { rows: binary.length > 80 ? 12 : 2, dir: "auto", spellcheck: "false" },
      readable(binary),
    ),
  );
  const isEscaped = old.map((binary) => toText(binary) === null);
  const fields = labels.map((label, at) =>
    field(isEscaped[at] ? t("{0}, with bytes as {1}", label, "\\xNN") : label, inputs[at]),
  );
  if (!(await ask(question, fields))) return null;
  return inputs.map(({ value }, at) =>
    toBinary(value).replace(/\\x([\da-f]{2})/gi, (all, hex) =>
      isEscaped[at] ? String.fromCharCode(parseInt(hex, 16)) : all,
    ),
  );
}

/** @param {string[]} flat */
const pairs = (flat) => flat.flatMap((item, at) => (at % 2 ? [] : [[item, flat[at + 1]]]));

/** Runs a command on one key. @typedef {(name: string, ...rest: unknown[]) => Promise<any>} Run */
/** @typedef {object} Type
 * @property {string[]} columns
 * @property {string[]} [inputs] What `add` takes, if not the columns.
 * @property {(from?: any) => Promise<[string[][], any]>} read The rows, and where more begin.
 * @property {(values: string[]) => Promise<unknown>} add
 * @property {(row: string[], value: string) => Promise<unknown>} [edit] Sets the last column.
 * @property {(row: string[]) => Promise<unknown>} [remove] */

/** @type {(run: Run) => Record<string, Type>} */
const types = (run) => ({
  string: {
    columns: [t("Value")],
    async read() {
      const value = await run("GETRANGE", 0, STRING_BYTES_MAX - 1);
      if (value.length === STRING_BYTES_MAX)
        announce(t("Only the first 64 KiB are shown."), "warning");
      return [[[value]], null];
    },
    add: ([value]) => run("SET", value, "NX"),
    async edit([old], value) {
      if ((await run("CAS", old, value, "KEEPTTL")) !== 1)
        throw new Error(t("Not saved: the value has changed, or is longer than shown."));
    },
  },
  hash: {
    columns: [t("Field"), t("Value")],
    async read(from = 0) {
      const [next, flat] = await run("HSCAN", from, "COUNT", PAGE);
      return [pairs(flat), next !== "0" && next];
    },
    add: (pair) => run("HSET", ...pair),
    edit: ([name], value) => run("HSET", name, value),
    remove: ([name]) => run("HDEL", name),
  },
  list: {
    columns: [t("Index"), t("Value")],
    inputs: [t("Value")],
    async read(from = 0) {
      const items = [...(await run("LRANGE", from, from + PAGE - 1))];
      return [
        items.map((item, at) => [String(from + at), item]),
        items.length === PAGE && from + PAGE,
      ];
    },
    add: ([value]) => run("RPUSH", value),
    async edit([index, old], value) {
      const [current] = await run("LRANGE", index, index);
      if (current !== old)
        throw new Error(t("Not saved: the value has changed, or is longer than shown."));
      return run("LSET", index, value);
    },
    remove: ([, value]) => run("LREM", 1, value),
  },
  set: {
    columns: [t("Value")],
    async read(from = 0) {
      const [next, members] = await run("SSCAN", from, "COUNT", PAGE);
      return [[...members].map((member) => [member]), next !== "0" && next];
    },
    add: ([member]) => run("SADD", member),
    remove: ([member]) => run("SREM", member),
  },
  zset: {
    columns: [t("Value"), t("Score")],
    async read(from = 0) {
      const rows = pairs(await run("ZRANGE", from, from + PAGE - 1, "WITHSCORES"));
      return [rows, rows.length === PAGE && from + PAGE];
    },
    add: ([member, score]) => run("ZADD", score, member),
    edit: ([member], score) => run("ZADD", score, member),
    remove: ([member]) => run("ZREM", member),
  },
  stream: {
    columns: ["ID", t("Value")],
    inputs: [t("Field"), t("Value")],
    async read(from = "-") {
      const entries = [...(await run("XRANGE", from, "+", "COUNT", PAGE))];
      const rows = entries.map(([id, flat]) => [
        id,
        pairs(flat)
          .map((pair) => pair.join(": "))
          .join("\n"),
      ]);
      return [rows, rows.length === PAGE && `(${rows[PAGE - 1][0]}`];
    },
    add: (pair) => run("XADD", "*", ...pair),
    remove: ([id]) => run("XDEL", id),
  },
});

/** @type {(database: number, first: string) => Run} */
const commandsOn =
  (database, first) =>
  (name, ...rest) =>
    call({ command: { database, arguments: [name, first, ...rest].map(String) } });

/** @type {(panel: HTMLElement, key: string, run: Run, from?: unknown) => Promise<void>} */
async function showKey(panel, key, run, from) {
  const [name, seconds] = [await run("TYPE"), await run("TTL")];
  const [type, title] = [types(run)[name], h("h2", { tabindex: -1 }, isolated(readable(key)))];
  if (!type) return panel.replaceChildren(title, t("The key does not exist."));
  const { columns, inputs = columns, read, add, edit, remove } = type;
  const [rows, next] = await read(from);
  /** @type {(label: string, prompt: () => Promise<any>, apply: (input: any) => any) => Node} */
  const change = (label, prompt, apply) =>
    button(label, async () => {
      const input = await prompt();
      if (!input) return;
      await apply(input);
      await showKey(panel, key, run, from);
      announce(t("Done."));
    });
  const removal =
    name === "list" ? t("Remove the first element with this value?") : t("Remove this element?");
  const cells = rows.map((row) => [
    ...row.map((cell) => isolated(readable(cell))),
    [
      edit &&
        change(
          t("Edit"),
          () => askFor(t("Edit"), columns.slice(-1), row.slice(-1)),
          ([value]) => edit(row, value),
        ),
      remove &&
        change(
          t("Remove"),
          () => ask(removal, isolated(row.map(readable).join(": "))),
          () => remove(row),
        ),
    ],
  ]);
  const buttons = [
    next && button(t("Next page"), () => showKey(panel, key, run, next)),
    remove && change(t("Add"), () => askFor(t("Add"), inputs), add),
    change(
      t("Set expiry"),
      () => askFor(t("Set expiry"), [t("Seconds; empty for never")]),
      ([text]) => (text.trim() ? run("EXPIRE", text.trim()) : run("PERSIST")),
    ),
    change(
      t("Delete"),
      () => ask(t("Delete this key?"), isolated(readable(key))),
      () => run("DEL"),
    ),
  ];
  const facts = h("small", {}, name, seconds >= 0 && t(", expires in {0} s", count(seconds)));
  panel.replaceChildren(
    title,
    facts,
    table([...columns, t("Actions")], cells),
    h("div", { class: "row" }, buttons),
  );
  title.focus();
}

/** @returns {View} */
function keysView() {
  const database = select(Array.from({ length: 16 }, (_, number) => [number]));
  const [pattern, list, panel] = [
    h("input", { value: "*" }),
    h("div"),
    h("section", {}, t("Choose a key.")),
  ];
  /** @type {(number: number, match: string, cursor: string) => Promise<void>} */
  async function scan(number, match, cursor) {
    const keys = [];
    // A rare pattern needs many calls, which grow so that the first page comes quickly.
    for (let round = 1; round <= 50 && keys.length < PAGE / 2; round++) {
      const page = await commandsOn(number, cursor)("SCAN", "MATCH", match, "COUNT", round * PAGE);
      keys.push(...page[1]);
      if ((cursor = page[0]) === "0") break;
    }
    const links = keys
      .sort()
      .map((key) =>
        button(
          isolated(readable(key) || '""'),
          () => showKey(panel, key, commandsOn(number, key)),
          { class: "link" },
        ),
      );
    const more =
      cursor !== "0" &&
      h(
        "p",
        {},
        button(t("Next page"), () => scan(number, match, cursor)),
      );
    list.replaceChildren(h("div", {}, links, more || (keys.length === 0 && t("None."))));
  }
  async function create() {
    const [name, kind] = [
      h("input", { required: true }),
      select(Object.keys(types(commandsOn(0, ""))).map((kind) => [kind])),
    ];
    if (!(await ask(t("New key"), field(t("Name"), name), field(t("Type"), kind)))) return;
    const key = toBinary(name.value);
    const run = commandsOn(Number(database.value), key);
    if ((await run("TYPE")) !== "none") throw new Error(t("The key exists already."));
    const { columns, inputs = columns, add } = types(run)[kind.value];
    const values = await askFor(t("Add"), inputs);
    if (values) await add(values).then(() => showKey(panel, key, run));
  }
  const onsubmit = handler(() => scan(Number(database.value), toBinary(pattern.value || "*"), "0"));
  const form = h(
    "form",
    { class: "row", onsubmit },
    field(t("Database"), database),
    field(t("Pattern"), pattern),
    h("button", {}, t("Search")),
    button(t("New key"), create),
  );
  database.onchange = () => form.requestSubmit();
  queueMicrotask(() => form.requestSubmit());
  return { element: h("div", {}, form, h("div", { class: "grid" }, card(t("Keys"), list), panel)) };
}
