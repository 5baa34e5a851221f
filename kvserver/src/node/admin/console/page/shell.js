// The command line. The node parses a line, and decides whether it is dangerous or cannot work.

const HISTORY_LINES_MAX = 200;
const SHELL_ENTRIES_MAX = 100;
const REPLY_PAGE_LINES = 500;

/** Lasts until the user signs out, and only in memory: lines may contain passwords. */
const shell = {
  database: 0,
  /** The oldest first. @type {string[]} */
  history: [],
  /** @type {HTMLElement[]} */
  entries: [],
  /** The name, syntax and summary of each command. @type {string[][]} */
  syntax: [],
};

/** Returns the lines of a reply, as redis-cli prints them. @type {(reply: any[]) => string[]} */
function replyLines([kind, value]) {
  if (kind === "nil") return ["(nil)"];
  if (kind === "status") return [value];
  if (kind === "string") return [quoted(value)];
  if (kind === "text") return readable(value.replaceAll("\r\n", "\n").trimEnd()).split("\n");
  if (kind !== "array" && kind !== "map") return [`(${kind}) ${value}`];
  if (value.length === 0) return [`(empty ${kind})`];
  const digits = String(value.length).length;
  return [...value].flatMap((item, at) => {
    const number = `${String(at + 1).padStart(digits)}${kind === "map" ? "#" : ")"} `;
    const lines = kind === "map" ? pairLines(item) : replyLines(item);
    return lines.map((line, at) => (at ? " ".repeat(number.length) : number) + line);
  });
}

/** @param {any[][]} pair */
function pairLines(pair) {
  const [name, value] = pair.map(replyLines);
  const start = `${name.join(" ")} =>`;
  return value.length === 1 ? [`${start} ${value[0]}`] : [start, ...value];
}

/** @param {any[]} reply */
function replyElement(reply) {
  const lines = replyLines(reply);
  const element = h("div");
  const pages = Math.ceil(lines.length / REPLY_PAGE_LINES);
  /** @param {number} at */
  function draw(at) {
    const text = lines.slice(at * REPLY_PAGE_LINES, (at + 1) * REPLY_PAGE_LINES).join("\n");
    redraw(
      element,
      h("pre", { class: reply[0] === "error" && "critical" }, text),
      pager({ at, hasNext: at + 1 < pages, pages, go: draw }),
    );
  }
  draw(0);
  return element;
}

/** Returns the reply, or null if the user does not confirm. @param {string} text */
async function runLine(text) {
  const line = { database: shell.database, text };
  const { reply, dangerous } = await call({ line });
  if (reply) return reply;
  const name = dangerous.replace("|", " ").toUpperCase();
  const effect = t("It can destroy data or disturb other clients.");
  if (!(await warn(t("Run {0}?", name), h("pre", {}, text), effect))) return null;
  return (await call({ line: { ...line, consent: "given" } })).reply;
}

/** Returns the commands that a line names, or may begin to name. @param {string} text */
function commandsLike(text) {
  const typed = text.trimStart().toLowerCase().replace(/\s+/g, "|");
  const begun = shell.syntax.filter(([name]) => typed && name.startsWith(typed));
  const named = shell.syntax.findLast(([name]) => `${typed}|`.startsWith(`${name}|`));
  return named && !(typed.endsWith("|") && begun.length > 0) ? [named] : begun;
}

/** @param {string} text */
function hintFor(text) {
  const commands = commandsLike(text);
  const names = commands.map(([name]) => name.replace("|", " ").toUpperCase());
  if (commands.length === 1) {
    const [[, syntax, summary]] = commands;
    return [h("code", {}, `${names[0]} ${syntax}`), h("span", { lang: "en" }, ` ${summary}`)];
  }
  if (commands.length > 1) return h("code", {}, names.slice(0, 12).join(", "), names[12] && ", …");
  return t("Quote as in redis-cli. ↑ and ↓ recall earlier lines.");
}

/** @returns {View} */
function shellView() {
  const database = databaseSelect(shell.database);
  const input = h("input", { ...VERBATIM, autocomplete: "off", "aria-describedby": "hint" });
  const hint = h("small", { id: "hint" });
  const output = h("div", { class: "transcript", role: "log", tabindex: 0 }, shell.entries);
  let recalled = shell.history.length;
  let draft = "";
  const showHint = () => patch(hint, hintFor(input.value));
  const scrollDown = () => (output.scrollTop = output.scrollHeight);

  async function submit() {
    const text = input.value.trim();
    if (!text) return;
    shell.history = [...shell.history.filter((line) => line !== text), text].slice(
      -HISTORY_LINES_MAX,
    );
    recalled = shell.history.length;
    input.value = "";
    showHint();
    const prompt = h("span", { class: "muted" }, `${shell.database}> `);
    const entry = h("div", {}, h("pre", {}, prompt, h("b", {}, isolated(text))));
    output.append(entry);
    if (shell.entries.push(entry) > SHELL_ENTRIES_MAX) shell.entries.shift()?.remove();
    scrollDown();
    const reply = await runLine(text).catch((error) => ["error", error.message]);
    entry.append(reply ? replyElement(reply) : h("pre", { class: "muted" }, t("Not run.")));
    const selected = reply?.[1] === "OK" && /^["']?select\W+(\d+)/i.exec(text);
    if (selected) database.value = String((shell.database = Number(selected[1])));
    scrollDown();
  }
  input.oninput = showHint;
  input.onkeydown = (/** @type {KeyboardEvent} */ event) => {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step || event.isComposing) return;
    event.preventDefault();
    if (recalled === shell.history.length) draft = input.value;
    recalled = Math.max(0, Math.min(shell.history.length, recalled + step));
    input.value = shell.history[recalled] ?? draft;
    showHint();
  };
  database.onchange = () => (shell.database = Number(database.value));
  const clear = () => output.replaceChildren(...(shell.entries = []));
  const form = h(
    "form",
    { class: "row command", onsubmit: handler(submit) },
    field(t("Database"), database),
    field(t("Command"), input),
    h("button", { class: "primary" }, t("Run")),
    button(t("Clear"), clear),
  );
  showHint();
  queueMicrotask(() => (scrollDown(), input.focus()));
  // Without the hints, the command line still works.
  if (shell.syntax.length === 0) call("syntax").then((all) => (shell.syntax = all), showHint);
  const title = t("Commands run as {0} on node {1}", session.user, session.node_id);
  return { element: h("div", {}, card(title, output, form, hint)) };
}
