// Builds elements, formats figures and calls the node. Text enters the page only as text nodes.

/** @typedef {Node | string | number | false | null | undefined} Child */
/** @typedef {{ element: HTMLElement, update?: (report: any) => void }} View */

const session = {
  user: "default",
  password: "",
  /** @type {"keys" | "observe" | "operate" | null} */
  right: null,
  node_id: 0,
  language: localStorage.getItem("language") ?? (navigator.language.startsWith("zh") ? "zh" : "en"),
};

/** Translates a text, and fills in {0}, {1} and so on.
 * @type {(text: string, ...values: unknown[]) => string} */
const t = (text, ...values) =>
  ((session.language === "zh" && CHINESE[text]) || text).replace(/\{(\d)\}/g, (_, at) =>
    String(values[at]),
  );

/** @type {(tag: string, attributes?: Record<string, any>, ...children: (Child | Child[])[]) => any}
 */
function h(tag, attributes = {}, ...children) {
  const element = ["svg", "path", "line", "rect", "text"].includes(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "style") Object.assign(element.style, value);
    else if (value !== false) element.setAttribute(name, value);
  }
  for (const child of children.flat()) {
    if (child || child === 0) element.append(child instanceof Node ? child : String(child));
  }
  return element;
}

/** Changes only what differs, so focus, selection and a screen reader's position survive.
 * @type {(target: Element, ...children: (Child | Child[])[]) => void} */
function patch(target, ...children) {
  const fresh = [...h("div", {}, ...children).childNodes];
  [...target.childNodes].slice(fresh.length).forEach((node) => node.remove());
  fresh.forEach((node, at) => {
    const old = target.childNodes[at];
    if (!old) target.append(node);
    else if (!old.cloneNode().isEqualNode(node.cloneNode())) old.replaceWith(node);
    else if (old instanceof Element) patch(old, [...node.childNodes]);
  });
}

/** @type {(title: Child, ...content: (Child | Child[])[]) => HTMLElement} */
const card = (title, ...content) => h("section", {}, h("h2", {}, title), ...content);

/** Isolates a user's text, which may run from right to left. @param {string} text */
const isolated = (text) => h("bdi", {}, text);

/** @type {(heads: string[], rows: (Child | Child[])[][]) => HTMLElement} */
function table(heads, rows) {
  if (rows.length === 0) return h("p", {}, t("None."));
  const head = h(
    "tr",
    {},
    heads.map((text) => h("th", { scope: "col" }, text)),
  );
  const body = rows.map((row) =>
    h(
      "tr",
      {},
      row.map((cell) => h("td", {}, cell)),
    ),
  );
  return h(
    "div",
    { class: "scroll", tabindex: 0 },
    h("table", {}, h("thead", {}, head), h("tbody", {}, body)),
  );
}

/** @type {(label: string, control: HTMLElement) => HTMLElement} */
const field = (label, control) => h("label", {}, h("small", {}, label), control);

/** @type {(options: unknown[][], chosen?: unknown) => HTMLSelectElement} */
const select = (options, chosen) =>
  h(
    "select",
    {},
    options.map(([value, text]) =>
      h("option", { value, selected: value === chosen }, String(text ?? value)),
    ),
  );

const notice = h("div", { class: "notice", role: "alert" });

/** @type {(text: string, tone?: string) => void} */
const announce = (text, tone = "good") => patch(notice, text && h("p", { class: tone }, text));

/** Makes a handler that runs one at a time, and shows its failure.
 * @type {(action: () => unknown) => (event: any) => Promise<void>} */
const handler = (action) => async (event) => {
  event.preventDefault();
  const source = event.currentTarget;
  if (source.ariaBusy) return;
  source.ariaBusy = "true";
  announce("");
  try {
    await action();
  } catch (error) {
    announce(/** @type {Error} */ (error).message, "critical");
  }
  source.ariaBusy = null;
};

/** @type {(label: Child, action: () => unknown, attributes?: object) => HTMLElement} */
const button = (label, action, attributes) =>
  h("button", { type: "button", onclick: handler(action), ...attributes }, label);

/** Returns whether the user confirms.
 * @type {(question: string, ...content: (Child | Child[])[]) => Promise<boolean>} */
function ask(question, ...content) {
  const buttons = h(
    "p",
    {},
    button(t("Cancel"), () => dialog.close()),
    h("button", {}, t("Confirm")),
  );
  const form = h("form", { onsubmit: handler(() => dialog.close("yes")) }, ...content, buttons);
  const dialog = h("dialog", { "aria-label": question }, h("h2", {}, question), form);
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      dialog.remove();
      resolve(dialog.returnValue === "yes");
    };
  });
}

/** @type {(action: unknown, signal?: AbortSignal) => Promise<any>} */
async function call(action, signal) {
  const body = JSON.stringify({ user: session.user, password: session.password, action });
  const headers = { "Content-Type": "application/json" };
  const response = await fetch("console", { method: "POST", headers, body, signal });
  if (response.status === 401) {
    if (session.right) signOut();
    throw new Error(t("The user or the password is wrong."));
  }
  if (!response.ok) throw new Error(await response.text());
  return action === "backup" ? response.blob() : response.json();
}

/** @param {number} value */
const count = (value) =>
  value.toLocaleString(session.language, { maximumFractionDigits: value < 100 ? 1 : 0 });

/** @type {(step: number, units: string[]) => (value: number) => string} */
const scaled = (step, units) => (value) => {
  const power = units.findLastIndex((_, power) => power === 0 || value >= step ** power);
  return `${count(value / step ** power)} ${units[power]}`;
};
const size = scaled(1024, ["B", "KiB", "MiB", "GiB", "TiB"]);
const duration = scaled(1000, ["µs", "ms", "s"]);

/** @param {number} atMs */
const clock = (atMs) => new Date(atMs).toLocaleTimeString(session.language, { hourCycle: "h23" });

/** @param {number[]} values */
const sum = (...values) => values.reduce((total, value) => total + value, 0);
