// Draws lines over the chosen period, and their values at the time that the user points to.

const COLORS = ["#2f81f7", "#d9822b", "#2ea86b", "#e5534b", "#a371f7", "#1aa5b5", "#8b949e"];
const PLOT = { left: 58, top: 12, width: 294, height: 104 };

/** @typedef {object} Chart
 * @property {(value: number) => string} format
 * @property {[string, Point[]][]} lines
 * @property {number} startMs
 * @property {number} endMs */

/** What each chart shows now, by title. Its element outlives the data.
 * @type {Map<string, Chart>} */
const drawnCharts = new Map();
/** Where the user points to. @type {{ title: string, atMs: number } | null} */
let pointed = null;

/** @type {(chart: Chart, atMs: number) => number} */
const xOf = ({ startMs, endMs }, atMs) =>
  PLOT.left + PLOT.width * Math.min(1, Math.max(0, (atMs - startMs) / (endMs - startMs)));

/** @type {(name: string, index: number) => Child[]} */
const lineName = (name, index) => [
  h("i", { style: { background: COLORS[index % COLORS.length] } }),
  name,
];

/** @param {string} title @param {Chart["format"]} format @param {Chart["lines"]} lines */
function chart(title, format, lines) {
  const { left, top, width, height } = PLOT;
  const { nowMs, momentMs, stepMs } = timeline;
  const own = { format, lines, startMs: nowMs - shownMs(), endMs: nowMs };
  drawnCharts.set(title, own);
  const [, peakMs, peak] = lines
    .flatMap(([, line]) => line)
    .reduce((a, b) => (b[2] > a[2] ? b : a), [nowMs, nowMs, 0]);
  const ticks = valueTicks(peak, format === size ? 1024 : 1000);
  const x = (atMs = 0) => xOf(own, atMs).toFixed(1);
  const y = (value = 0) => top + height * (1 - value / ticks[ticks.length - 1]);
  const valueAxis = ticks.flatMap((value) => [
    h("line", { x1: left, x2: left + width, y1: y(value), y2: y(value) }),
    h("text", { x: left - 6, y: y(value) + 4, "text-anchor": "end" }, value && format(value)),
  ]);
  const timeAxis = timeTicks(own.startMs, nowMs).flatMap(([atMs, label]) => [
    h("line", { x1: x(atMs), x2: x(atMs), y1: y(0), y2: y(0) + 4 }),
    h("text", { x: Math.min(xOf(own, atMs), 334), y: y(0) + 16, "text-anchor": "middle" }, label),
  ]);
  const marks = elections()
    .filter(({ at_ms }) => at_ms >= own.startMs)
    .map(({ at_ms }) => `M${x(at_ms)} ${y(0)}V${top - 4}l-3 -5h6l-3 5`);
  const paths = lines.map(([, line], index) => {
    // A gap shows when a node did not run.
    const steps = line.map(([startMs, endMs, value], at) => {
      const pen = startMs - line[at - 1]?.[1] <= stepMs / 4 ? "L" : "M";
      return `${pen}${x(endMs)} ${y(value).toFixed(1)}h0`;
    });
    return h("path", { d: steps.join(""), stroke: COLORS[index % COLORS.length] });
  });
  const [from, to] = [-0.5, 0.5].map((side) => xOf(own, (momentMs ?? 0) + side * MINUTE_MS));
  const legend = lines.map(([name, line], index) => {
    const point = line.findLast(([startMs]) => startMs <= (momentMs ?? nowMs));
    const isCurrent = point && (momentMs ?? nowMs) - point[1] <= stepMs + 2 * SAMPLE_MS;
    return h("small", {}, lineName(`${name}: ${isCurrent ? format(point[2]) : "–"}`, index));
  });
  const label = t("{0}: the peak is {1} at {2}", title, format(peak), moment(peakMs));
  const picture = h(
    "svg",
    { viewBox: "0 0 360 136", role: "img", "aria-label": label },
    h("path", { class: "elections", d: marks.join("") }),
    h("rect", { x: from, width: to - from, y: top, height }),
    valueAxis,
    timeAxis,
    paths,
  );
  const attributes = { class: "plot", tabindex: 0, role: "group", "aria-label": title };
  return card(
    title,
    h(
      "div",
      { ...attributes, ...pointingEvents(title) },
      picture,
      h("div", { class: "readout", "aria-live": "polite" }, readout(title)),
    ),
    h("div", { class: "legend" }, legend, marks.length > 0 && h("small", {}, `▾ ${t("election")}`)),
  );
}

/** Returns the cursor, and the values at it. @param {string} title @returns {Child[]} */
function readout(title) {
  const own = drawnCharts.get(title);
  if (!own || pointed?.title !== title) return [];
  const pointedMs = pointed.atMs;
  // A mark or a point is too thin to hit exactly.
  const nearMs = (own.endMs - own.startMs) / 75;
  /** @param {number} atMs */
  const distance = (atMs) => Math.abs(atMs - pointedMs);
  const [closestMs] = own.lines
    .flatMap(([, line]) => line.map(([, endMs]) => endMs))
    .sort((a, b) => distance(a) - distance(b));
  const atMs = distance(closestMs) <= Math.max(nearMs, SAMPLE_MS) ? closestMs : pointedMs;
  const values = own.lines.map(([name, line], index) => {
    const point = line.find(([startMs, endMs]) => startMs < atMs && atMs <= endMs);
    const value = point ? own.format(point[2]) : "–";
    return h("p", {}, h("span", {}, lineName(name, index)), h("b", {}, value));
  });
  const events = elections()
    .filter(({ at_ms }) => distance(at_ms) <= Math.max(nearMs, SAMPLE_MS / 2))
    .sort((a, b) => a.term - b.term)
    .slice(-3)
    .map(({ leader, term }) => h("p", {}, `▾ ${t("Node {0} elected, term {1}", leader, term)}`));
  const percent = xOf(own, atMs) / 3.6;
  const side = percent > 55 ? { right: `${102 - percent}%` } : { left: `${percent + 2}%` };
  return [
    h("div", { class: "cursor", style: { left: `${percent}%` } }),
    h("div", { class: "tooltip", style: side }, h("b", {}, moment(atMs)), values, events),
  ];
}

/** Returns the handlers with which a mouse, a finger and the keys point. @param {string} title */
function pointingEvents(title) {
  const own = () => /** @type {Chart} */ (drawnCharts.get(title));
  let isTouched = false;
  /** @type {(event: any, atMs: number | null) => void} */
  function point({ currentTarget }, atMs) {
    const { startMs, endMs } = own();
    if (atMs !== null) pointed = { title, atMs: Math.min(endMs, Math.max(startMs, atMs)) };
    else if (pointed?.title === title) pointed = null;
    patch(currentTarget.querySelector(".readout"), readout(title));
  }
  /** @param {any} event */
  function follow(event) {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    const share = ((360 * (event.clientX - left)) / width - PLOT.left) / PLOT.width;
    isTouched = event.pointerType === "touch";
    point(event, own().startMs + share * (own().endMs - own().startMs));
  }
  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    const ends = own().lines.flatMap(([, line]) => line.map(([, endMs]) => endMs));
    ends.sort((a, b) => a - b);
    const atMs = pointed?.title === title ? pointed.atMs : Infinity;
    const targets = new Map([
      ["ArrowLeft", ends.findLast((endMs) => endMs < atMs) ?? ends[0]],
      ["ArrowRight", ends.find((endMs) => endMs > atMs) ?? ends.at(-1)],
      ["Home", ends[0]],
      ["End", ends.at(-1)],
      ["Escape", undefined],
    ]);
    if (event.key === "Enter") return inspectPointed();
    if (!targets.has(event.key) || event.altKey) return;
    event.preventDefault();
    point(event, targets.get(event.key) ?? null);
  }
  return {
    onpointerdown: follow,
    onpointermove: follow,
    // The values stay when a finger is lifted.
    onpointerleave: (/** @type {Event} */ event) => isTouched || point(event, null),
    onblur: (/** @type {Event} */ event) => point(event, null),
    onclick: () => isTouched || inspectPointed(),
    onkeydown,
  };
}

/** Shows the requests of the minute that the user points to, if the nodes still have them. */
function inspectPointed() {
  if (!pointed || timeline.nowMs - pointed.atMs > HOUR_MS) return;
  timeline.momentMs = Math.round(pointed.atMs);
  if (location.hash === "#requests") show();
  else location.hash = "requests";
}
