// Knows the commands that read and change each type of key.

const PAGE = 100;
const ARRAY_INDEX_MAX = 2n ** 64n - 2n;
/** The type of a JSON document, and the options with which `JSON.GET` makes it easy to edit. */
const DOCUMENT = "ReJSON-RL";
const INDENTED = ["INDENT", "  ", "NEWLINE", "\n", "SPACE", " "];

/** Runs a command on one key. @typedef {(name: string, ...rest: unknown[]) => Promise<any>} Run */
/** @typedef {object} Type
 * @property {string} [length] The command that counts its elements.
 * @property {string[]} columns
 * @property {string[]} [inputs] What `add` takes, if not the columns.
 * @property {number} [nameColumn] What `remove` needs, if not the first.
 * @property {boolean} [isRanked] Whether `read` takes any position.
 * @property {Read} [read]
 * @property {Read} [readNewest] Begins at the end.
 * @property {Read} [search] Reads only the elements that match.
 * @property {(row: string[]) => Promise<string | null>} [get] Reads only the last column.
 * @property {(values: string[]) => Promise<unknown>} add
 * @property {(row: string[], value: string) => Promise<unknown>} [edit] Sets the last column.
 * @property {(row: string[]) => Promise<unknown>} [remove] */
/** Returns rows, and where more begin.
 * @typedef {(count: number, from?: any, match?: string) => Promise<[string[][], any]>} Read */

/** @type {(database: number, first: string, bytesMax?: number, offset?: number) => Run} */
const commandsOn =
  (database, first, string_bytes_max, string_offset) =>
  (name, ...rest) => {
    const words = [name, first, ...rest].map(String);
    return call({ command: { database, arguments: words, string_bytes_max, string_offset } });
  };

/** @typedef {{ type: string | null, ttl_ms: number | null, bytes: number | null }} Facts */
/** @type {(database: number, keys: string[]) => Promise<Facts[]>} */
const factsOf = (database, keys) => call({ facts: { database, keys } });

/** @param {unknown} error */
const isTooLarge = (error) => String(error).includes("exceeds the console's");

/** @param {string[]} flat */
const pairs = (flat) => flat.flatMap((item, at) => (at % 2 ? [] : [[item, flat[at + 1]]]));

/** @type {(run: Run, command: string, toRows: (flat: string[]) => string[][]) => Read} */
const scanner =
  (run, command, toRows) =>
  async (count, from = 0, match = "*") => {
    const [next, flat] = await run(command, from, "MATCH", match, "COUNT", count);
    return [toRows(flat), next !== "0" && next];
  };

/** Gives a row for each field of an entry.
 * @type {(run: Run, command: string, first: string, last: string) => Read} */
const streamReader =
  (run, command, first, last) =>
  async (count, from = first) => {
    const entries = [...(await run(command, from, last, "COUNT", count))];
    const rows = entries.flatMap(([id, flat]) => pairs(flat).map((pair) => [id, ...pair]));
    return [rows, entries.length === count && `(${entries[count - 1][0]}`];
  };

const changedError = () => new Error(t("Not saved: the value has changed."));

/** @type {(run: Run) => Record<string, Type>} */
function types(run) {
  const scanHash = scanner(run, "HSCAN", pairs);
  const scanSet = scanner(run, "SSCAN", (members) => members.map((member) => [member]));
  return {
    string: {
      length: "STRLEN",
      columns: [t("Value")],
      add: ([value]) => run("SET", value, "NX"),
      async edit([old], value) {
        if ((await run("CAS", old, value, "KEEPTTL")) !== 1) throw changedError();
      },
    },
    hash: {
      length: "HLEN",
      columns: [t("Field"), t("Value")],
      read: scanHash,
      search: scanHash,
      get: ([name]) => run("HGET", name),
      add: (pair) => run("HSET", ...pair),
      edit: ([name], value) => run("HSET", name, value),
      remove: ([name]) => run("HDEL", name),
    },
    list: {
      length: "LLEN",
      columns: [t("Index"), t("Value")],
      inputs: [t("Value")],
      nameColumn: 1,
      isRanked: true,
      async read(count, from = 0) {
        const items = [...(await run("LRANGE", from, from + count - 1))];
        const rows = items.map((item, at) => [String(from + at), item]);
        return [rows, items.length === count && from + count];
      },
      get: ([index]) => run("LINDEX", index),
      add: ([value]) => run("RPUSH", value),
      async edit([index, old], value) {
        const [current] = await run("LRANGE", index, index);
        if (current !== old) throw changedError();
        return run("LSET", index, value);
      },
      remove: ([, value]) => run("LREM", 1, value),
    },
    set: {
      length: "SCARD",
      columns: [t("Value")],
      read: scanSet,
      search: scanSet,
      add: ([member]) => run("SADD", member),
      remove: ([member]) => run("SREM", member),
    },
    zset: {
      length: "ZCARD",
      columns: [t("Value"), t("Score")],
      isRanked: true,
      async read(count, from = 0) {
        const rows = pairs(await run("ZRANGE", from, from + count - 1, "WITHSCORES"));
        return [rows, rows.length === count && from + count];
      },
      search: scanner(run, "ZSCAN", pairs),
      add: ([member, score]) => run("ZADD", score, member),
      edit: ([member], score) => run("ZADD", score, member),
      remove: ([member]) => run("ZREM", member),
    },
    stream: {
      length: "XLEN",
      columns: ["ID", t("Field"), t("Value")],
      inputs: [t("Field"), t("Value")],
      read: streamReader(run, "XRANGE", "-", "+"),
      readNewest: streamReader(run, "XREVRANGE", "+", "-"),
      add: (pair) => run("XADD", "*", ...pair),
      remove: ([id]) => run("XDEL", id),
    },
    array: {
      length: "ARCOUNT",
      columns: [t("Index"), t("Value")],
      async read(count, from = 0n) {
        const items = [...(await run("ARSCAN", from, ARRAY_INDEX_MAX, "LIMIT", count))];
        const next = items.length === count && BigInt(items[count - 1][0]) + 1n;
        const rows = items.map(([index, value]) => [String(index), value]);
        return [rows, next && next <= ARRAY_INDEX_MAX && next];
      },
      get: ([index]) => run("ARGET", index),
      add: (pair) => run("ARSET", ...pair),
      edit: ([index], value) => run("ARSET", index, value),
      remove: ([index]) => run("ARDEL", index),
    },
    [DOCUMENT]: {
      columns: ["JSON"],
      add: ([text]) => run("JSON.SET", "$", text, "NX"),
      async edit([old], text) {
        if ((await run("JSON.GET", ...INDENTED)) !== old) throw changedError();
        return run("JSON.SET", "$", text, "XX");
      },
    },
    "MBbloom--": {
      length: "BF.CARD",
      columns: [t("Field"), t("Value")],
      inputs: [t("Value")],
      async read() {
        const facts = [...(await run("BF.INFO"))];
        return [pairs(facts.map((fact) => String(fact ?? "-"))), false];
      },
      add: ([item]) => run("BF.ADD", item),
    },
  };
}

const typeNames = () => Object.keys(types(commandsOn(0, "")));

/** @param {string} name */
const badge = (name) => h("span", { class: "badge", "data-type": name }, name);
