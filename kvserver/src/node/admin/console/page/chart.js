// Keeps the nodes' samples, and draws them over the chosen period.

const SAMPLE_MS = 5000;
const MINUTE_MS = 60_000;
const COLORS = ["#2f81f7", "#d9822b", "#2ea86b", "#e5534b", "#a371f7", "#1aa5b5", "#8b949e"];
const PLOT = { left: 58, top: 8, width: 300, height: 96 };

const timeline = {
  /** The samples of each node by their end. @type {Map<string, Map<number, any>>} */
  nodes: new Map(),
  nowMs: 0,
  periodMs: 15 * MINUTE_MS,
  /** The middle of the minute that the user inspects. @type {number | null} */
  momentMs: null,
};

/** A young cluster fills the chart. */
function shownMs() {
  const firstMs = Math.min(
    ...[...timeline.nodes.values()].flatMap((samples) => [...samples.keys()]),
  );
  return Math.min(timeline.periodMs, Math.max(timeline.nowMs - firstMs, MINUTE_MS));
}

/** Combines the nodes' samples into points of time and value.
 * @param {(sample: any) => number} read
 * @param {(...values: number[]) => number} combine
 * @param {string[]} ids */
function points(read, combine, ids = [...timeline.nodes.keys()]) {
  /** @type {Map<number, number>} */
  const values = new Map();
  for (const [atMs, sample] of ids.flatMap((id) => [...(timeline.nodes.get(id) ?? [])])) {
    if (atMs >= timeline.nowMs - timeline.periodMs)
      values.set(atMs, combine(values.get(atMs) ?? 0, read(sample)));
  }
  return [...values].sort(([a], [b]) => a - b);
}

/** @param {string} title
 * @param {(value: number) => string} format
 * @param {[string, number[][]][]} lines */
function chart(title, format, lines) {
  const { left, top, width, height } = PLOT;
  const { nowMs, momentMs } = timeline;
  const spanMs = shownMs();
  const [peakMs, peak] = lines
    .flatMap(([, line]) => line)
    .reduce((a, b) => (b[1] > a[1] ? b : a), [nowMs, 0]);
  const x = (atMs = 0) => left + width * Math.min(1, Math.max(0, 1 - (nowMs - atMs) / spanMs));
  const y = (share = 0) => top + height * (1 - share);
  const axes = [0, 0.5, 1].flatMap((share, at) => [
    h("line", { x1: left, x2: left + width, y1: y(share), y2: y(share) }),
    h("text", { x: left - 6, y: y(share) + 4, "text-anchor": "end" }, format(share * (peak || 2))),
    h(
      "text",
      { x: left + share * width, y: y(0) + 16, "text-anchor": ["start", "middle", "end"][at] },
      clock(nowMs - (1 - share) * spanMs),
    ),
  ]);
  const paths = lines.map(([, line], index) => {
    // A gap shows when a node did not run.
    const steps = line.map(([atMs, value], at) => {
      const pen = atMs - line[at - 1]?.[0] <= SAMPLE_MS ? "L" : "M";
      return `${pen}${x(atMs).toFixed(1)} ${y(value / (peak || 1)).toFixed(1)}h0`;
    });
    return h("path", { d: steps.join(""), stroke: COLORS[index % COLORS.length] });
  });
  const [from, to] = [-0.5, 0.5].map((side) => x((momentMs ?? 0) + side * MINUTE_MS));
  const legend = lines.map(([name, line], index) => {
    const point = line.findLast(([atMs]) => atMs <= (momentMs ?? nowMs) + SAMPLE_MS / 2);
    const swatch = h("i", { style: { background: COLORS[index % COLORS.length] } });
    return h("small", {}, swatch, `${name}: ${point ? format(point[1]) : "–"}`);
  });
  const label = t("{0}: the peak is {1} at {2}", title, format(peak), clock(peakMs));
  const band = h("rect", { x: from, width: to - from, y: top, height });
  const attributes = { viewBox: "0 0 360 124", role: "img", "aria-label": label, onclick: inspect };
  return card(
    title,
    h("svg", attributes, axes, band, paths),
    h("div", { class: "legend" }, legend),
  );
}

/** @param {MouseEvent & { currentTarget: SVGSVGElement }} event */
function inspect({ clientX, currentTarget }) {
  const { x } = new DOMPoint(clientX).matrixTransform(currentTarget.getScreenCTM()?.inverse());
  timeline.momentMs = Math.round(timeline.nowMs - shownMs() * (1 - (x - PLOT.left) / PLOT.width));
  if (location.hash === "#requests") show();
  else location.hash = "requests";
}

/** Returns the controls that choose the period, and a minute in it without a pointer.
 * @param {boolean} hasMoment */
function periodControls(hasMoment) {
  const period = select(
    [5, 15, 60].map((minutes) => [minutes * MINUTE_MS, t("Last {0} minutes", minutes)]),
    timeline.periodMs,
  );
  const endMs = Math.floor((timeline.nowMs || Date.now()) / MINUTE_MS) * MINUTE_MS;
  const minutes = Array.from({ length: 60 }, (_, ago) => endMs - ago * MINUTE_MS);
  const moments = [...new Set([timeline.momentMs ?? endMs, ...minutes])];
  const moment = select(
    [[0, t("Whole period")], ...moments.map((atMs) => [atMs, clock(atMs)])],
    timeline.momentMs,
  );
  const onchange = () => {
    timeline.periodMs = Number(period.value);
    timeline.momentMs = Number(moment.value) || null;
    refresh();
  };
  return h(
    "div",
    { class: "row", onchange },
    field(t("Period"), period),
    hasMoment && field(t("The minute around"), moment),
    h("p", {}, h("small", {}, t("Click a chart to see the requests of that minute."))),
  );
}
