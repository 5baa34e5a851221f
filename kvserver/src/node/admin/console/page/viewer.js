// Shows one string of any length in pages: as text, as formatted JSON, or as hexadecimal bytes.

const TEXT_PAGE_BYTES = 65_536;
const HEX_PAGE_BYTES = 4096;
const JSON_PAGE_LINES = 500;
/** JSON is formatted only as a whole. */
const JSON_BYTES_MAX = 2 << 20;

/** @typedef {object} Source
 * @property {number} [length] If it is known.
 * @property {(offset: number, bytes: number) => Promise<string>} read */

/** @type {(binary: string) => Source} */
const sourceOf = (binary) => ({
  length: binary.length,
  read: async (offset, bytes) => binary.slice(offset, offset + bytes),
});

/** Returns the buttons that turn pages; nothing for a single page. `go` counts from 0.
 * @param {{ at: number, hasNext: boolean, pages?: number, go: (page: number) => unknown }} state */
function pager({ at, hasNext, pages, go }) {
  if (at === 0 && !hasNext) return "";
  /** @type {(label: string, sign: string, page: number, isEnabled: boolean) => HTMLElement} */
  const turn = (label, sign, page, isEnabled) =>
    button(sign, () => go(page), { "aria-label": label, title: label, disabled: !isEnabled });
  const number = h("input", { type: "number", required: true, min: 1, max: pages ?? false });
  number.value = at + 1;
  return h(
    "form",
    { class: "pager", onsubmit: handler(() => go(number.valueAsNumber - 1)) },
    turn(t("First page"), "«", 0, at > 0),
    turn(t("Previous page"), "‹", at - 1, at > 0),
    pages ? h("label", {}, t("Page"), number, `/ ${count(pages)}`) : `${t("Page")} ${at + 1}`,
    turn(t("Next page"), "›", at + 1, hasNext),
    pages ? turn(t("Last page"), "»", pages - 1, hasNext) : "",
  );
}

/** Replaces an area, and keeps the focus on the control with the same label.
 * @type {(area: HTMLElement, ...children: (Child | Child[])[]) => void} */
function redraw(area, ...children) {
  /** @param {Element} control */
  const label = (control) => control.ariaLabel ?? control.textContent;
  const focused = area.contains(document.activeElement) && document.activeElement;
  area.replaceChildren(...h("div", {}, ...children).childNodes);
  if (!focused) return;
  /** @type {HTMLElement[]} */
  const controls = [...area.querySelectorAll(":enabled")].map((it) => /** @type {any} */ (it));
  (controls.find((control) => label(control) === label(focused)) ?? controls[0])?.focus();
}

/** @param {Source} source */
async function viewer(source) {
  const element = h("div", { class: "viewer" });
  const start = await source.read(0, 64);
  const mayBeJson = /^\s*[{[]/.test(start) && (source.length ?? 0) <= JSON_BYTES_MAX;
  const json = mayBeJson && toJson(await source.read(0, JSON_BYTES_MAX));
  const lines = json ? jsonLines(json) : [];
  /** @param {number} bytes */
  const pagesOf = (bytes) => source.length && Math.ceil(source.length / bytes);
  /** @type {Record<string, (at: number) => Promise<[Child | Child[], boolean, number?]>>} */
  const formats = {
    async JSON(at) {
      const pages = Math.ceil(lines.length / JSON_PAGE_LINES);
      const shown = lines.slice(at * JSON_PAGE_LINES, (at + 1) * JSON_PAGE_LINES);
      return [colouredJson(shown), at + 1 < pages, pages];
    },
    async [t("Text")](at) {
      // The bytes around the page show where its first and last characters begin.
      const before = at === 0 ? 0 : 3;
      const end = before + TEXT_PAGE_BYTES;
      const part = await source.read(at * TEXT_PAGE_BYTES - before, end + 1);
      const page = part.slice(characterStart(part, before), characterStart(part, end));
      return [isolated(readable(page)), part.length > end, pagesOf(TEXT_PAGE_BYTES)];
    },
    async [t("Hex")](at) {
      const part = await source.read(at * HEX_PAGE_BYTES, HEX_PAGE_BYTES + 1);
      const dump = hexDump(part.slice(0, HEX_PAGE_BYTES), at * HEX_PAGE_BYTES);
      const content = h("span", { class: "hex" }, dump);
      return [content, part.length > HEX_PAGE_BYTES, pagesOf(HEX_PAGE_BYTES)];
    },
  };
  const names = Object.keys(formats).slice(json ? 0 : 1);
  /** @type {(format: string, at?: number) => Promise<void>} */
  async function draw(format, at = 0) {
    const [content, hasNext, pages] = await formats[format](at);
    const pageButtons = pager({ at, hasNext, pages, go: (page) => draw(format, page) });
    redraw(
      element,
      h("div", { class: "bar" }, switcher(names, format, draw), pageButtons),
      h("pre", { tabindex: 0 }, content),
    );
  }
  await draw(names[0]);
  return element;
}
