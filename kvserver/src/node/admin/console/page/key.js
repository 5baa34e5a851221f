// Shows one key, and changes it.

/** A save sends the old and the new value, and a request has up to 1 MiB. */
const EDIT_BYTES_MAX = 65_536;
const CUT_BYTES = 1024;
const PIECES_BYTES = 2 << 20;
/** A table shows this much of an element, and has a button for the rest. */
const CELL_BYTES = 200;
/** One entry of a stream can have more fields than a browser can draw. */
const ROWS_MAX = 1000;
/** The ways to read a page of a collection. The first whose reply is small enough wins. */
const PAGE_SIZES = [
  { count: PAGE },
  { count: PAGE / 10 },
  { count: PAGE, bytesMax: CUT_BYTES },
  { count: 1, bytesMax: CUT_BYTES },
];

/** @typedef {object} Position
 * @property {number} at The page, from 0.
 * @property {any[]} starts Where each page that was reached begins.
 * @property {string} match
 * @property {boolean} [isNewestFirst] */

/** @typedef {object} OpenKey
 * @property {number} database
 * @property {string} key
 * @property {string} name Of its type.
 * @property {number} [length] If the user may read it.
 * @property {Position} position
 * @property {(label: string, prompt: () => Promise<any>, apply: (input: any) => unknown,
 *   attributes?: object) => HTMLElement} change Makes a button that asks, writes and redraws. */

/** Reads as much of a collection as a reply can hold. Cells of `bytesMax` are incomplete.
 * @param {OpenKey} open @param {unknown} from */
async function readPage({ database, key, name, position: { match, isNewestFirst } }, from) {
  const endMs = performance.now() + SEARCH_MS;
  for (let size = 0; ;) {
    const { count, bytesMax } = PAGE_SIZES[size];
    /** @type {(bytesMax?: number, offset?: number) => ReturnType<Read>} */
    const read = (...part) => {
      const type = types(commandsOn(database, key, ...part))[name];
      const reader = /** @type {Read} */ (
        match ? type.search : isNewestFirst ? type.readNewest : type.read
      );
      return reader(match && size === 0 ? SCAN_COUNT_MAX : count, from, match || "*");
    };
    try {
      const [rows, next] = await read(bytesMax);
      const isDone = rows.length > 0 || !next || performance.now() > endMs;
      if (isDone) return { rows, next, count, bytesMax: bytesMax ?? Infinity, read };
      from = next;
    } catch (error) {
      if (!isTooLarge(error) || ++size === PAGE_SIZES.length) throw error;
    }
  }
}

/** @type {(binary: string, bytes?: number) => string} */
const shortened = (binary, bytes = CELL_BYTES) =>
  readable(binary.slice(0, characterStart(binary, bytes))) + (binary.length > bytes ? "…" : "");

/** Returns up to `ROWS_MAX` rows of a table.
 * @param {OpenKey} open @param {Awaited<ReturnType<typeof readPage>>} page @param {number} first */
function elementRows({ database, key, name, change }, { rows, bytesMax, read }, first) {
  const { columns, nameColumn = 0, get, edit, remove } = types(commandsOn(database, key))[name];
  /** @param {string} cell */
  const isCut = (cell) => cell.length >= bytesMax;
  /** @type {(at: number, column: number) => Source} */
  const wholeCell = (at, column) => ({
    async read(offset, bytes) {
      const row = rows[at];
      const type = types(commandsOn(database, key, bytes, offset))[name];
      const hasOwnCommand = get && column === row.length - 1 && !isCut(row[0]);
      if (hasOwnCommand) return (await type.get?.(row)) ?? "";
      // The page is read again, and a piece of each long cell must fit into the reply.
      const pieceBytes = Math.ceil(PIECES_BYTES / rows.flat().filter(isCut).length);
      let part = "";
      while (part.length < bytes) {
        const wanted = Math.min(pieceBytes, bytes - part.length);
        const piece = (await read(wanted, offset + part.length))[0][at]?.[column] ?? "";
        part += piece;
        if (piece.length < wanted) break;
      }
      return part;
    },
  });
  const removal = {
    list: t("Remove the first element with this value?"),
    stream: t("Remove this entry with all its fields?"),
  }[name];
  return rows.slice(first, first + ROWS_MAX).map((row, shownAt) => {
    const at = first + shownAt;
    const continuesEntry = name === "stream" && shownAt > 0 && rows[at - 1]?.[0] === row[0];
    const cells = row.map((cell, column) => {
      if (continuesEntry && column === 0) return "";
      const source = isCut(cell) ? wholeCell(at, column) : sourceOf(cell);
      const view = async () => showDialog(columns[column], await viewer(source));
      const hasMore = cell.length > CELL_BYTES || toJson(cell) !== null;
      return [isolated(shortened(cell)), hasMore && button(t("View"), view, { class: "link" })];
    });
    const actions = [
      edit &&
        !row.some(isCut) &&
        change(
          t("Edit"),
          () => askFor(t("Edit"), columns.slice(-1), row.slice(-1)),
          ([value]) => edit(row, value),
        ),
      remove &&
        !continuesEntry &&
        !isCut(row[nameColumn]) &&
        change(
          t("Remove"),
          () =>
            warn(
              removal ?? t("Remove this element?"),
              isolated(row.map((cell) => shortened(cell)).join(": ")),
            ),
          () => remove(row),
          DANGER,
        ),
    ];
    return [...cells, actions];
  });
}

/** @param {OpenKey} open */
async function collectionPanel(open) {
  const { database, key, name, length, position, change } = open;
  const {
    columns,
    inputs = columns,
    isRanked,
    readNewest,
    search,
    add,
  } = types(commandsOn(database, key))[name];
  const area = h("div", { class: "elements" });
  /** @param {number} at */
  async function draw(at) {
    const canJump = isRanked && !position.match;
    const page = await readPage(open, position.starts[at] ?? (canJump ? at * PAGE : undefined));
    // The last element of the page was removed.
    if (page.rows.length === 0 && !page.next && at > 0 && !position.match) return draw(0);
    position.at = at;
    position.starts[at + 1] = page.next || undefined;
    const pages = canJump && length && page.count === PAGE ? Math.ceil(length / PAGE) : undefined;
    const hasNext = pages ? at + 1 < pages : Boolean(page.next);
    const rows = h("div");
    /** @param {number} part */
    function drawRows(part) {
      const shown = elementRows(open, page, part * ROWS_MAX);
      const parts = Math.ceil(page.rows.length / ROWS_MAX);
      redraw(
        rows,
        table([...columns, t("Actions")], shown),
        pager({ at: part, hasNext: part + 1 < parts, pages: parts, go: drawRows }),
      );
    }
    drawRows(0);
    const isCut = page.rows.flat().some((cell) => cell.length >= page.bytesMax);
    redraw(
      area,
      pager({ at, hasNext, pages, go: draw }),
      rows,
      isCut && h("p", {}, h("small", {}, t("Only the start of long elements is shown."))),
    );
  }
  const label = t("Find elements, such as a*");
  const filter = h("input", { type: "search", "aria-label": label, placeholder: label });
  filter.value = readable(position.match);
  const onsubmit = handler(() => {
    Object.assign(position, { starts: [], match: toBinary(filter.value) });
    return draw(0);
  });
  const order = select(
    [
      ["", t("Oldest first")],
      ["newest", t("Newest first")],
    ],
    position.isNewestFirst && "newest",
  );
  order.ariaLabel = t("Order");
  order.onchange = () => {
    Object.assign(position, { starts: [], isNewestFirst: Boolean(order.value) });
    whileBusy(order, () => draw(0));
  };
  await draw(position.at);
  const adding = change(t("Add"), () => askFor(t("Add"), inputs), add);
  return [
    h("form", { class: "bar", onsubmit }, adding, search && filter, readNewest && order),
    area,
  ];
}

/** @param {OpenKey} open */
async function stringPanel({ database, key, length, change }) {
  const run = commandsOn(database, key);
  /** @type {Source["read"]} */
  const read = (offset, bytes) => run("GETRANGE", offset, offset + bytes - 1);
  const start = await read(0, EDIT_BYTES_MAX + 1);
  if (start.length > EDIT_BYTES_MAX) return [await viewer({ length, read })];
  const { columns, edit } = types(run).string;
  const editing = change(
    t("Edit"),
    () => askFor(t("Edit"), columns, [start]),
    ([value]) => edit?.([start], value),
  );
  return [await viewer(sourceOf(start)), editing];
}

/** @param {OpenKey} open */
async function documentPanel({ database, key, change }) {
  /** @type {Source["read"]} */
  const read = (offset, bytes) => commandsOn(database, key, bytes, offset)("JSON.GET", ...INDENTED);
  const start = await read(0, EDIT_BYTES_MAX + 1);
  if (start.length > EDIT_BYTES_MAX) return [await viewer({ read })];
  const { columns, edit } = types(commandsOn(database, key))[DOCUMENT];
  const editing = change(
    t("Edit"),
    () => askFor(t("Edit"), columns, [start]),
    ([text]) => edit?.([start], text),
  );
  return [await viewer(sourceOf(start)), editing];
}

/** @param {OpenKey} open */
function panelOf(open) {
  if (open.name === "string") return stringPanel(open);
  return open.name === DOCUMENT ? documentPanel(open) : collectionPanel(open);
}

/** @type {(facts: Facts, length?: number) => HTMLElement} */
function keySummary({ type, ttl_ms, bytes }, length) {
  const items = [
    length !== undefined &&
      (type === "string" ? t("Length: {0}", size(length)) : t("Elements: {0}", count(length))),
    bytes !== null && t("Memory: {0}", size(bytes)),
    ttl_ms !== null && (ttl_ms < 0 ? t("No expiry") : t("Expires in {0}", timeSpan(ttl_ms))),
  ];
  const shown = items.map((item) => item && h("small", {}, item));
  return h("p", { class: "facts" }, badge(type ?? "?"), shown);
}

/** Returns the field, or false if the user cancels. 0 is refused: it would delete the key. */
async function askForLifetime() {
  const seconds = h("input", { type: "number", min: 1 });
  return (await ask(t("Set expiry"), field(t("Seconds; empty for never"), seconds))) && seconds;
}

/** @typedef {object} KeyEvents
 * @property {(key: string, facts: Facts) => void} read
 * @property {(old: string, key: string) => Promise<void>} renamed */

/** @param {HTMLElement} panel @param {number} database @param {string} key @param {KeyEvents} on
 * @param {Position} position */
async function showKey(panel, database, key, on, position = { starts: [], at: 0, match: "" }) {
  const run = commandsOn(database, key);
  const title = h("h2", { tabindex: -1 }, isolated(shortened(key, CUT_BYTES) || '""'));
  // The buttons of the previous key must not stay if this one is slow or cannot be read.
  panel.replaceChildren(title);
  const [facts] = await factsOf(database, [key]);
  // If the user may not read the type, this fails with the reason.
  const name = facts.type ?? (await run("TYPE"));
  on.read(key, facts);
  if (name === "none") return title.after(t("The key does not exist."));
  const type = types(run)[name];
  const length = type?.length ? await run(type.length).then(Number, () => undefined) : undefined;
  const reload = () => showKey(panel, database, key, on, position);
  /** @type {OpenKey["change"]} */
  const change = (label, prompt, apply, attributes) =>
    button(
      label,
      async () => {
        const input = await prompt();
        if (!input) return;
        await apply(input);
        if (title.isConnected) await reload();
        announce(t("Done."));
      },
      attributes,
    );
  const open = { database, key, name, length, position, change };
  const content = type
    ? await panelOf(open).catch((error) => h("p", { class: "critical" }, error.message))
    : h("p", {}, t("The console cannot show this type. Use the command line."));
  // The user has chosen another key meanwhile.
  if (!title.isConnected) return;
  const buttons = [
    button(t("Refresh"), reload),
    change(t("Set expiry"), askForLifetime, ({ value }) =>
      value ? run("EXPIRE", Number(value)) : run("PERSIST"),
    ),
    change(
      t("Rename"),
      () => askFor(t("Rename"), [t("Name")], [key]),
      async ([renamed]) => {
        if ((await run("RENAMENX", renamed)) !== 1) throw new Error(t("The key exists already."));
        await on.renamed(key, renamed);
      },
    ),
    change(
      t("Delete"),
      () => warn(t("Delete this key?"), isolated(shortened(key))),
      () => run("DEL"),
      DANGER,
    ),
  ];
  redraw(
    panel,
    title,
    keySummary(facts, length),
    h("div", { class: "bar ruled" }, buttons),
    content,
  );
  title.focus({ preventScroll: true });
}
