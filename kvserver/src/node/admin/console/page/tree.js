// Draws the keys that a search has found, as a list or as a tree of their prefixes.
//
// A search can find millions, so only open folders are split up, and only shown rows are sorted.

const SEPARATOR = ":";
/** Up to this many keys, all folders are open at first. */
const OPEN_KEYS_MAX = 40;
/** The names in one request for facts stay within these, and so within a request's size. */
const FACTS_KEYS_MAX = 200;
const FACTS_BYTES_MAX = 100_000;

/** Returns Infinity for none. @param {string} name */
function leadingDigits(name) {
  let digits = 0;
  while (name[digits] >= "0" && name[digits] <= "9") digits++;
  return digits || Infinity;
}

/** Compares bytes, except that numbers come first, in their order.
 * @type {(a: string, b: string) => number} */
function byName(a, b) {
  const digitsA = leadingDigits(a);
  const digitsB = leadingDigits(b);
  if (digitsA !== digitsB) return digitsA < digitsB ? -1 : 1;
  return a < b ? -1 : Number(a > b);
}

/** Returns the first names in order.
 * @type {(names: Iterable<string>, limit: number) => string[]} */
function firstSorted(names, limit) {
  /** @type {string[]} */
  let kept = [];
  let last;
  for (const name of names) {
    if (last !== undefined && byName(name, last) > 0) continue;
    if (kept.push(name) < 2 * limit) continue;
    kept = kept.sort(byName).slice(0, limit);
    last = kept[limit - 1];
  }
  return kept.sort(byName).slice(0, limit);
}

/** Splits keys with a common prefix by their next part. A folder has at least two keys.
 * @type {(keys: Iterable<string>, prefix: string) => [Map<string, string[]>, string[]]} */
function splitFolder(keys, prefix) {
  /** @type {Map<string, string[]>} */
  const folders = new Map();
  const leaves = [];
  for (const key of keys) {
    const end = key.indexOf(SEPARATOR, prefix.length) + 1;
    const part = key.slice(prefix.length, end);
    if (end === 0) leaves.push(key);
    else if (!folders.get(part)?.push(key)) folders.set(part, [key]);
  }
  for (const [part, [key, second]] of folders) {
    if (second === undefined && folders.delete(part)) leaves.push(key);
  }
  return [folders, leaves];
}

class KeyTree {
  element = h("div", { class: "tree" });
  /** @type {Set<string>} */
  keys = new Set();
  /** @type {Map<string, Facts>} */
  #facts = new Map();
  /** The user's choices, by prefix. @type {Map<string, boolean>} */
  #isOpen = new Map();
  /** @type {Map<string, number>} */
  #limits = new Map();
  /** The rows of keys. @type {Map<string, HTMLElement>} */
  #rows = new Map();
  /** @type {string | null} */
  #chosen = null;

  /** @param {number} database
   * @param {{ chosen: (key: string) => unknown, narrowed: (prefix: string) => unknown }} on */
  constructor(database, on) {
    this.database = database;
    this.on = on;
  }

  async draw() {
    this.#rows.clear();
    const isFlat = localStorage.getItem("keys") === "list";
    redraw(this.element, this.#folder("", this.keys, isFlat));
    await this.#fetchFacts();
  }

  /** @param {string | null} key */
  choose(key) {
    this.#chosen = key;
    for (const [other, row] of this.#rows) row.ariaCurrent = other === key ? "true" : null;
  }

  /** Shows what has been read of a key. @param {string} key @param {Facts} facts */
  update(key, facts) {
    if (facts.type === "none") {
      this.keys.delete(key);
      return this.#rows.get(key)?.remove();
    }
    this.#facts.set(key, facts);
    const { type, ttl_ms, bytes } = facts;
    const [kind, , lifetime, memory] = this.#rows.get(key)?.children ?? [];
    if (!kind) return;
    patch(kind, badge(type ?? "?"));
    patch(lifetime, ttl_ms === null ? "" : ttl_ms < 0 ? "∞" : timeSpan(ttl_ms, 1));
    patch(memory, bytes !== null && size(bytes));
  }

  /** @param {string} prefix @param {Iterable<string>} keys @returns {HTMLElement} */
  #folder(prefix, keys, isFlat = false) {
    const [folders, leaves] = isFlat ? [new Map(), [...keys]] : splitFolder(keys, prefix);
    const list = h("ul");
    const total = folders.size + leaves.length;
    const fill = () => {
      const limit = this.#limits.get(prefix) ?? PAGE;
      const parts = firstSorted(folders.keys(), limit);
      const rests = firstSorted(
        leaves.filter((key) => this.keys.has(key)).map((key) => key.slice(prefix.length)),
        limit,
      ).slice(0, limit - parts.length);
      const showMore = () => {
        this.#limits.set(prefix, limit + PAGE);
        fill();
        list.children[limit]?.querySelector("button").focus();
        return this.#fetchFacts();
      };
      const more = t("Show more ({0} left)", count(total - limit));
      redraw(
        list,
        parts.map((part) => this.#folderRow(prefix, part, folders.get(part), total === 1)),
        rests.map((rest) => this.#keyRow(prefix, rest)),
        total > limit && h("li", {}, button(more, showMore, { class: "link" })),
      );
    };
    fill();
    return list;
  }

  /** @param {string} parent @param {string} part @param {string[]} keys @param {boolean} isOnly */
  #folderRow(parent, part, keys, isOnly) {
    const prefix = parent + part;
    // Deep trees open level by level.
    const opensItself = (isOnly || this.keys.size <= OPEN_KEYS_MAX) && prefix.length < CELL_BYTES;
    const isOpen = () =>
      this.#isOpen.get(prefix) ?? (opensItself || Boolean(this.#chosen?.startsWith(prefix)));
    const content = h("div");
    const fill = () => {
      toggle.ariaExpanded = String(isOpen());
      content.replaceChildren(isOpen() ? this.#folder(prefix, keys) : "");
    };
    const toggle = button(
      isolated(shortened(part)),
      () => {
        this.#isOpen.set(prefix, toggle.ariaExpanded !== "true");
        fill();
        return this.#fetchFacts();
      },
      { class: "folder" },
    );
    const label = t("Search in {0}", shortened(prefix));
    const attributes = { class: "link", "aria-label": label, title: label };
    const narrow = button(count(keys.length), () => this.on.narrowed(prefix), attributes);
    fill();
    return h("li", {}, h("div", { class: "entry" }, toggle, narrow), content);
  }

  /** @param {string} prefix @param {string} rest */
  #keyRow(prefix, rest) {
    const key = prefix + rest;
    const start = h("span", { class: rest && "muted" }, shortened(prefix));
    const name = h("bdi", {}, start, shortened(rest));
    const row = h(
      "li",
      { class: "entry", "aria-current": key === this.#chosen && "true" },
      h("span"),
      button(key ? name : '""', () => this.on.chosen(key), { class: "key" }),
      h("small", { title: t("Lifetime") }),
      h("small", { title: t("Memory") }),
    );
    this.#rows.set(key, row);
    const facts = this.#facts.get(key);
    if (facts) this.update(key, facts);
    return row;
  }

  async #fetchFacts() {
    const missing = [...this.#rows.keys()].filter(
      (key) => !this.#facts.has(key) && this.keys.has(key) && key.length <= FACTS_BYTES_MAX,
    );
    while (missing.length > 0 && this.element.isConnected) {
      let bytes = 0;
      const fitting = missing.filter((key) => (bytes += key.length) <= FACTS_BYTES_MAX);
      const keys = missing.splice(0, Math.min(fitting.length, FACTS_KEYS_MAX));
      (await factsOf(this.database, keys)).forEach((facts, at) => this.update(keys[at], facts));
    }
  }
}
