// The view of keys: searches a database, and keeps the search and the open key in the page's URL.

const SCAN_COUNT_MAX = 5000;
/** A search then shows what it has, and offers to continue. */
const SEARCH_MS = 10_000;
const SEARCH_KEYS = 10_000;

/** What the URL names: `#keys/DATABASE/KEY?match=PATTERN&type=TYPE`, with bytes as `%NN`.
 * @typedef {{ database: number, key: string | null, match: string, type: string }} Place */

/** @returns {Place} */
function currentPlace() {
  const [, database, key, query = ""] =
    /^#keys(?:\/(\d+)(?:\/([^?]*))?)?(\?.*)?$/.exec(location.hash) ?? [];
  /** @param {string} name */
  const option = (name) => fromUrlPart(new RegExp(`[?&]${name}=([^&]*)`).exec(query)?.[1] ?? "");
  return {
    database: Math.min(Number(database ?? 0), DATABASES - 1),
    key: key === undefined ? null : fromUrlPart(key),
    match: option("match") || "*",
    type: option("type"),
  };
}

/** @param {Place} place */
function hashOf({ database, key, match, type }) {
  const path = `#keys/${database}${key === null ? "" : `/${toUrlPart(key)}`}`;
  const options = [match !== "*" && `match=${toUrlPart(match)}`, type && `type=${toUrlPart(type)}`];
  return [path, options.filter(Boolean).join("&")].filter(Boolean).join("?");
}

/** Fills a tree with the keys that match, and says in `status` how far it is.
 * @param {Place} place @param {KeyTree} tree @param {HTMLElement} status */
async function searchKeys({ database, match, type }, tree, status) {
  let cursor = "0";
  let isStopped = false;
  patch(status, t("Searching…"));
  // A name needs no scan, and may contain the characters of a pattern.
  const [named] = match === "*" ? [] : await factsOf(database, [match]);
  if (named?.type && named.type !== "none" && (!type || type === named.type)) tree.keys.add(match);
  const needsScan = !named?.type || /[*?[\\]/.test(match);
  const total = await call({ command: { database, arguments: ["DBSIZE"] } }).catch(() => null);
  const found = () =>
    total === null || total === tree.keys.size
      ? t("Keys: {0}", count(tree.keys.size))
      : t("Keys: {0} of {1}", count(tree.keys.size), count(total));

  /** @param {number} keysMax @param {number} lengthMs */
  async function scan(keysMax, lengthMs) {
    const endMs = performance.now() + lengthMs;
    const progress = h("span", {}, t("Searching…"));
    isStopped = false;
    const stop = button(t("Stop"), () => (isStopped = true));
    redraw(status, progress, stop);
    // The calls grow, so that a small database is not held up by a large one.
    for (let count = 10 * PAGE; !isStopped && tree.element.isConnected;) {
      try {
        const options = ["MATCH", match, "COUNT", count, ...(type ? ["TYPE", type] : [])];
        const [next, keys] = await commandsOn(database, cursor)("SCAN", ...options);
        for (const key of keys) tree.keys.add(key);
        cursor = next;
        if (cursor === "0") return true;
        if (tree.keys.size >= keysMax || performance.now() > endMs) break;
        count = Math.min(2 * count, SCAN_COUNT_MAX);
        patch(progress, `${t("Searching…")} ${found()}`);
      } catch (error) {
        if (!isTooLarge(error) || count <= 1) throw error;
        count = Math.ceil(count / 10);
      }
    }
    return false;
  }
  /** @param {number} keys @param {number} lengthMs */
  async function continueFor(keys, lengthMs) {
    let isFinished = false;
    try {
      isFinished = !needsScan || (await scan(tree.keys.size + keys, lengthMs));
    } finally {
      const rest = [
        button(t("Continue"), () => continueFor(SEARCH_KEYS, SEARCH_MS)),
        button(t("Scan all"), () => continueFor(Infinity, Infinity)),
      ];
      const text = [found(), !isFinished && t("The search is not finished.")];
      redraw(status, h("span", {}, text.filter(Boolean).join(" · ")), isFinished ? [] : rest);
      await tree.draw();
    }
  }
  await continueFor(SEARCH_KEYS, SEARCH_MS);
}

/** Asks for a new key and its first element, and returns its name. @param {number} database */
async function createKey(database) {
  const name = h("input", { required: true, ...VERBATIM });
  const kind = select(typeNames().map((kind) => [kind]));
  if (!(await ask(t("New key"), field(t("Name"), name), field(t("Type"), kind)))) return null;
  const key = toBinary(name.value);
  const run = commandsOn(database, key);
  if ((await run("TYPE")) !== "none") throw new Error(t("The key exists already."));
  const { columns, inputs = columns, add } = types(run)[kind.value];
  const values = await askFor(t("Add"), inputs);
  return values && add(values).then(() => key);
}

/** @returns {View} */
function keysView() {
  const database = databaseSelect();
  const pattern = h("input", VERBATIM);
  const type = select([["", t("all")], ...typeNames().map((name) => [name])]);
  const layouts = h("div");
  const list = h("div");
  const panel = h("section", { class: "key-panel" });
  const back = button(`‹ ${t("Keys")}`, () => go({ key: null }), { class: "link back" });
  const columns = h(
    "div",
    { class: "browser" },
    h("section", { class: "key-list", "aria-label": t("Keys") }, layouts, list),
    back,
    panel,
  );
  /** @type {KeyTree} */
  let tree;
  /** The hash of the place that the tree shows, without its key. @type {string | null} */
  let searched = null;
  /** The pattern's field cannot hold every binary. */
  let shownMatch = "*";

  /** @param {Partial<Place>} change */
  function go(change) {
    const hash = hashOf({ ...currentPlace(), ...change });
    if (hash !== location.hash) history.pushState(null, "", hash);
    return navigate();
  }
  /** @param {string} key */
  async function showNew(key) {
    tree.keys.add(key);
    await go({ key });
    await tree.draw();
  }
  /** @param {Place} place */
  function search(place) {
    shownMatch = place.match;
    database.value = String(place.database);
    pattern.value = readable(place.match);
    type.value = place.type;
    tree = new KeyTree(place.database, {
      chosen: (key) => go({ key }),
      narrowed: (prefix) => go({ match: `${toPattern(prefix)}*`, key: null }),
    });
    const status = h("div", { class: "bar status" });
    const heads = [t("Key"), t("Lifetime"), t("Memory")].map((name) => h("small", {}, name));
    list.replaceChildren(status, h("div", { class: "entry heads" }, heads), tree.element);
    return searchKeys(place, tree, status);
  }
  async function navigate() {
    const place = currentPlace();
    const listed = hashOf({ ...place, key: null });
    const searching = listed !== searched && search(place);
    searched = listed;
    const own = tree;
    own.choose(place.key);
    columns.classList.toggle("has-key", place.key !== null);
    if (place.key === null) {
      panel.replaceChildren(h("p", { class: "muted" }, t("Choose a key.")));
      return searching;
    }
    const showing = showKey(panel, place.database, place.key, {
      read: (key, facts) => own.update(key, facts),
      renamed: (old, key) => (own.keys.delete(old), showNew(key)),
    });
    await Promise.all([searching, showing]);
  }
  function submit() {
    const isEdited = pattern.value !== readable(shownMatch);
    const match = isEdited ? toBinary(pattern.value || "*") : shownMatch;
    searched = null;
    return go({ database: Number(database.value), match, type: type.value, key: null });
  }
  function drawLayouts() {
    const names = [t("Tree"), t("List")];
    /** @param {string} name */
    const choose = (name) => {
      localStorage.setItem("keys", name === names[1] ? "list" : "tree");
      drawLayouts();
      return tree.draw();
    };
    redraw(
      layouts,
      switcher(names, names[Number(localStorage.getItem("keys") === "list")], choose),
    );
  }
  async function create() {
    const key = await createKey(currentPlace().database);
    if (key !== null) await showNew(key);
  }

  // A new search replaces one in progress, so none of these waits for the other.
  const restart = () => whileBusy(form, submit);
  const form = h(
    "form",
    { class: "row", onsubmit: (/** @type {Event} */ event) => (event.preventDefault(), restart()) },
    field(t("Database"), database),
    field(t("Pattern"), pattern),
    field(t("Type"), type),
    h("button", { class: "primary" }, t("Search")),
    button(t("New key"), create),
  );
  database.onchange = type.onchange = restart;
  drawLayouts();
  const follow = () => whileBusy(form, navigate);
  queueMicrotask(follow);
  return { element: h("div", {}, form, columns), navigate: follow };
}
