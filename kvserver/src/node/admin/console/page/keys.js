// Browses and edits keys. A "binary" is a string with one character for each byte.

const PAGE = 100;
const STRING_BYTES_MAX = 65_536;
const CUT_BYTES = 1024;
/** The ways to read a page of a collection. The first whose reply is small enough wins. */
const PAGE_SIZES = [
  { count: PAGE },
  { count: PAGE / 10 },
  { count: PAGE, bytesMax: CUT_BYTES },
  { count: 1, bytesMax: CUT_BYTES },
];
const SCAN_COUNT_MAX = 5000;
/** A search then shows what it has, and offers to continue. */
const SEARCH_MS = 10_000;

const encoder = new TextEncoder();
const decoder = new TextDecoder();

/** @param {string} text */
const toBinary = (text) =>
  Array.from(encoder.encode(text), (byte) => String.fromCharCode(byte)).join("");

/** Returns null for bytes that a text field would change. @param {string} binary */
function toText(binary) {
  const text = decoder.decode(Uint8Array.from(binary, (byte) => byte.charCodeAt(0)));
  return toBinary(text) === binary && !/[^\P{Cc}\t\n]/u.test(text) ? text : null;
}

/** One character of UTF-8 beyond ASCII, or a byte that is not plain text. */
const SPECIAL =
  /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^\t\n -[\]-~]/g;

/** @param {string} binary */
const toEscapes = (binary) =>
  binary.replace(/[^]/g, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);

/** Writes as \xNN only what is not text, and then backslashes too. @param {string} binary */
const readable = (binary) =>
  toText(binary) ??
  binary.replace(SPECIAL, (part) => (part.length > 1 && toText(part)) || toEscapes(part));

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
 * @property {(count: number, from?: any) => Promise<[string[][], any]>} read The rows, and where
 *   more begin.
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
    async read(count, from = 0) {
      const [next, flat] = await run("HSCAN", from, "COUNT", count);
      return [pairs(flat), next !== "0" && next];
    },
    add: (pair) => run("HSET", ...pair),
    edit: ([name], value) => run("HSET", name, value),
    remove: ([name]) => run("HDEL", name),
  },
  list: {
    columns: [t("Index"), t("Value")],
    inputs: [t("Value")],
    async read(count, from = 0) {
      const items = [...(await run("LRANGE", from, from + count - 1))];
      return [
        items.map((item, at) => [String(from + at), item]),
        items.length === count && from + count,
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
    async read(count, from = 0) {
      const [next, members] = await run("SSCAN", from, "COUNT", count);
      return [[...members].map((member) => [member]), next !== "0" && next];
    },
    add: ([member]) => run("SADD", member),
    remove: ([member]) => run("SREM", member),
  },
  zset: {
    columns: [t("Value"), t("Score")],
    async read(count, from = 0) {
      const rows = pairs(await run("ZRANGE", from, from + count - 1, "WITHSCORES"));
      return [rows, rows.length === count && from + count];
    },
    add: ([member, score]) => run("ZADD", score, member),
    edit: ([member], score) => run("ZADD", score, member),
    remove: ([member]) => run("ZREM", member),
  },
  stream: {
    columns: ["ID", t("Value")],
    inputs: [t("Field"), t("Value")],
    async read(count, from = "-") {
      const entries = [...(await run("XRANGE", from, "+", "COUNT", count))];
      const rows = entries.map(([id, flat]) => [
        id,
        pairs(flat)
          .map((pair) => pair.join(": "))
          .join("\n"),
      ]);
      return [rows, rows.length === count && `(${rows[count - 1][0]}`];
    },
    add: (pair) => run("XADD", "*", ...pair),
    remove: ([id]) => run("XDEL", id),
  },
});

/** @type {(database: number, first: string, string_bytes_max?: number) => Run} */
const commandsOn =
  (database, first, string_bytes_max) =>
  (name, ...rest) =>
    call({
      command: { database, arguments: [name, first, ...rest].map(String), string_bytes_max },
    });

/** @param {unknown} error */
const isTooLarge = (error) => String(error).includes("exceeds the console's");

/** Reads as much of a key as a reply can hold. Cells of `bytesMax` are incomplete.
 * @param {number} database @param {string} key @param {string} name @param {unknown} from
 * @returns {Promise<{ rows: string[][], next?: any, bytesMax?: number, problem?: string }>} */
async function readPage(database, key, name, from) {
  let problem;
  for (const { count, bytesMax } of PAGE_SIZES) {
    try {
      const [rows, next] = await types(commandsOn(database, key, bytesMax))[name].read(count, from);
      return { rows, next, bytesMax };
    } catch (error) {
      problem = /** @type {Error} */ (error).message;
      if (!isTooLarge(error)) break;
    }
  }
  return { rows: [], problem };
}

/** @type {(panel: HTMLElement, database: number, key: string, from?: unknown) => Promise<void>} */
async function showKey(panel, database, key, from) {
  const run = commandsOn(database, key);
  const title = h("h2", { tabindex: -1 }, isolated(readable(key)));
  // The buttons of the previous key must not stay if this one is slow or cannot be read.
  panel.replaceChildren(title);
  const name = await run("TYPE");
  const seconds = await run("TTL");
  const type = types(run)[name];
  if (!type) return title.after(t("The key does not exist."));
  const { columns, inputs = columns, add, edit, remove } = type;
  const { rows, next, bytesMax = Infinity, problem } = await readPage(database, key, name, from);
  // The user has chosen another key meanwhile.
  if (!title.isConnected) return;
  /** @param {string} cell */
  const isCut = (cell) => cell.length >= bytesMax;
  /** @param {string} cell */
  const shown = (cell) => readable(cell) + (isCut(cell) ? "…" : "");
  /** @type {(label: string, prompt: () => Promise<any>, apply: (input: any) => any) => Node} */
  const change = (label, prompt, apply) =>
    button(label, async () => {
      const input = await prompt();
      if (!input) return;
      await apply(input);
      await showKey(panel, database, key, from);
      announce(t("Done."));
    });
  const removal =
    name === "list" ? t("Remove the first element with this value?") : t("Remove this element?");
  const cells = rows.map((row) => [
    ...row.map((cell) => isolated(shown(cell))),
    [
      edit &&
        !row.some(isCut) &&
        change(
          t("Edit"),
          () => askFor(t("Edit"), columns.slice(-1), row.slice(-1)),
          ([value]) => edit(row, value),
        ),
      remove &&
        !isCut(row[name === "list" ? 1 : 0]) &&
        change(
          t("Remove"),
          () => ask(removal, isolated(row.map(shown).join(": "))),
          () => remove(row),
        ),
    ],
  ]);
  const buttons = [
    next && button(t("Next page"), () => showKey(panel, database, key, next)),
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
    problem ? h("p", { class: "critical" }, problem) : table([...columns, t("Actions")], cells),
    rows.flat().some(isCut) ? h("p", {}, t("Only the start of long elements is shown.")) : "",
    h("div", { class: "row" }, buttons),
  );
  title.focus();
}

/** @returns {View} */
function keysView() {
  const database = select(Array.from({ length: 16 }, (_, number) => [number]));
  const pattern = h("input", { value: "*" });
  const list = h("div");
  const panel = h("section", {}, t("Choose a key."));
  const query = () => ({ number: Number(database.value), match: toBinary(pattern.value || "*") });
  async function search() {
    const { number, match } = query();
    list.replaceChildren(t("Searching…"));
    // A name needs no scan, and may contain the characters of a pattern.
    const type = match !== "*" && (await commandsOn(number, match)("TYPE").catch(() => false));
    const named = type && type !== "none" ? [match] : [];
    if (type && !/[*?[\\]/.test(match)) showKeys(number, named);
    else await scan(number, match, "0", named);
    // The form ignores a change while it searches.
    if (number !== query().number) await search();
  }
  /** @type {(number: number, match: string, cursor: string, keys: string[]) => Promise<void>} */
  async function scan(number, match, cursor, keys) {
    const endMs = performance.now() + SEARCH_MS;
    const isFull = () => keys.length >= PAGE / 2;
    // A rare pattern needs many calls, which grow so that the first page comes quickly.
    for (let count = PAGE; !isFull() && performance.now() < endMs && list.isConnected;) {
      try {
        const page = await commandsOn(number, cursor)("SCAN", "MATCH", match, "COUNT", count);
        keys.push(...page[1]);
        cursor = page[0];
        if (cursor === "0") return showKeys(number, keys);
        count = Math.min(2 * count, SCAN_COUNT_MAX);
      } catch (error) {
        if (!isTooLarge(error) || count <= 1) {
          list.replaceChildren();
          throw error;
        }
        count = Math.ceil(count / 10);
      }
    }
    const more = isFull()
      ? [button(t("Next page"), () => scan(number, match, cursor, []))]
      : [
          t("The search is not finished."),
          " ",
          button(t("Continue"), () => scan(number, match, cursor, keys)),
        ];
    showKeys(number, keys, h("p", {}, more));
  }
  /** @type {(number: number, keys: string[], more?: Node) => void} */
  function showKeys(number, keys, more) {
    if (number !== query().number) return;
    const links = [...new Set(keys)].sort().map((key) =>
      button(isolated(readable(key) || '""'), () => showKey(panel, number, key), {
        class: "link",
      }),
    );
    list.replaceChildren(h("div", {}, links, more ?? (keys.length === 0 && t("None."))));
  }
  async function create() {
    const name = h("input", { required: true });
    const kind = select(Object.keys(types(commandsOn(0, ""))).map((kind) => [kind]));
    if (!(await ask(t("New key"), field(t("Name"), name), field(t("Type"), kind)))) return;
    const number = Number(database.value);
    const key = toBinary(name.value);
    const run = commandsOn(number, key);
    if ((await run("TYPE")) !== "none") throw new Error(t("The key exists already."));
    const { columns, inputs = columns, add } = types(run)[kind.value];
    const values = await askFor(t("Add"), inputs);
    if (values) await add(values).then(() => showKey(panel, number, key));
  }
  const onsubmit = handler(search);
  const form = h(
    "form",
    { class: "row", onsubmit },
    field(t("Database"), database),
    field(t("Pattern"), pattern),
    h("button", {}, t("Search")),
    button(t("New key"), create),
  );
  database.onchange = () => {
    panel.replaceChildren(t("Choose a key."));
    form.requestSubmit();
  };
  queueMicrotask(() => form.requestSubmit());
  return { element: h("div", {}, form, h("div", { class: "grid" }, card(t("Keys"), list), panel)) };
}
