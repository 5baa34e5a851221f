// Builds elements and dialogs. Text enters the page only as text nodes.

/** @typedef {Node | string | number | false | null | undefined} Child */
/** @typedef {object} View
 * @property {HTMLElement} element
 * @property {(report: any) => Promise<void>} [prepare] Requests what `update` needs as well.
 * @property {(report: any) => void} [update] Shows a new report.
 * @property {() => void} [navigate] Follows a change of the URL within the view. */

const DATABASES = 16;
/** The attributes of a button that destroys something. */
const DANGER = { class: "danger" };
/** The attributes of a field whose text a phone must not correct. */
const VERBATIM = { autocapitalize: "none", autocorrect: "off", spellcheck: "false" };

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

/** @param {number} [chosen] */
const databaseSelect = (chosen) =>
  select(
    Array.from({ length: DATABASES }, (_, number) => [number]),
    chosen,
  );

/** @type {(names: string[], chosen: string, choose: (name: string) => unknown) => HTMLElement} */
const switcher = (names, chosen, choose) =>
  h(
    "div",
    { class: "switcher" },
    names.map((name) => button(name, () => choose(name), { "aria-pressed": `${name === chosen}` })),
  );

/** @param {(Child | Child[])[][]} facts Names and values. */
const figures = (facts) =>
  h(
    "dl",
    {},
    facts.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );

const notice = h("div", { class: "notice", role: "alert" });

/** @type {(text: string, tone?: string) => void} */
const announce = (text, tone = "good") => patch(notice, text && h("p", { class: tone }, text));

/** How many actions of each element are in progress. @type {WeakMap<Element, number>} */
const running = new WeakMap();

/** Marks an element as busy during an action, and shows the action's failure.
 * @type {(source: Element, action: () => unknown) => Promise<void>} */
async function whileBusy(source, action) {
  /** @param {number} change */
  const add = (change) => {
    running.set(source, (running.get(source) ?? 0) + change);
    source.ariaBusy = running.get(source) ? "true" : null;
  };
  add(1);
  announce("");
  try {
    await action();
  } catch (error) {
    announce(/** @type {Error} */ (error).message, "critical");
  }
  add(-1);
}

/** Makes a handler that runs one at a time.
 * @type {(action: () => unknown) => (event: any) => void} */
const handler = (action) => (event) => {
  event.preventDefault();
  if (!event.currentTarget.ariaBusy) whileBusy(event.currentTarget, action);
};

/** @type {(label: Child, action: () => unknown, attributes?: object) => HTMLElement} */
const button = (label, action, attributes) =>
  h("button", { type: "button", onclick: handler(action), ...attributes }, label);

/** Resolves when the dialog closes, with whether the user has submitted it.
 * @type {(title: string, content: (Child | Child[])[], submit?: Node) => Promise<boolean>} */
function openDialog(title, content, submit) {
  const close = button(submit ? t("Cancel") : t("Close"), () => dialog.close());
  const onsubmit = handler(() => dialog.close("yes"));
  const body = [...content, h("p", { class: "bar" }, close, submit)];
  const dialog = h(
    "dialog",
    { "aria-label": title, class: !submit && "wide" },
    h("h2", {}, title),
    submit ? h("form", { onsubmit }, ...body) : h("div", {}, ...body),
  );
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      dialog.remove();
      resolve(dialog.returnValue === "yes");
    };
  });
}

/** @typedef {(title: string, ...content: (Child | Child[])[]) => Promise<boolean>} Dialog */

/** @type {Dialog} */
const showDialog = (title, ...content) => openDialog(title, content);

/** Returns whether the user confirms. @type {Dialog} */
const ask = (question, ...content) =>
  openDialog(question, content, h("button", { class: "primary" }, t("Confirm")));

/** Asks before something is destroyed. @type {Dialog} */
const warn = (question, ...content) =>
  openDialog(question, content, h("button", { class: "primary danger" }, t("Confirm")));
