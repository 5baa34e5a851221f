// The view of availability: the figures of `kvctl status --since`, and when each node served.

const AVAILABILITY_PERIODS_MS = [HOUR_MS, DAY_MS, 7 * DAY_MS, 30 * DAY_MS, 365 * DAY_MS];
const OUTAGES_SHOWN_MAX = 10;
/** A strip has this many bars. Each shows the worst state of its time. */
const BARS = 90;
/** From the best to the worst. */
const STATES = ["unknown", "serving", "stopped", "leaderless", "failing"];
/** The nodes' records end up to a tick apart. */
const GAP_MS_MIN = 500;

/** A start, an end, and one of `STATES`. @typedef {[number, number, string]} Stretch */

let availabilityPeriodMs = DAY_MS;

/** @returns {Record<string, string>} */
const stateNames = () => ({
  serving: t("serving"),
  stopped: t("not running"),
  leaderless: t("no leader"),
  failing: t("failing"),
  unknown: t("no record"),
});

/** Returns a node's spans, and the gaps between them. @type {(spans: any[]) => Stretch[]} */
const stretchesOf = (spans) =>
  spans.flatMap(({ start_ms, end_ms, service }, at) => {
    const stoppedMs = spans[at - 1]?.end_ms;
    const gap = start_ms - stoppedMs >= GAP_MS_MIN ? [[stoppedMs, start_ms, "stopped"]] : [];
    return /** @type {Stretch[]} */ ([...gap, [start_ms, end_ms, service]]);
  });

/** @type {(name: string, stretches: Stretch[], startMs: number, endMs: number) => HTMLElement} */
function strip(name, stretches, startMs, endMs) {
  const barMs = (endMs - startMs) / BARS;
  const names = stateNames();
  const states = Array.from({ length: BARS }, (_, at) => {
    const fromMs = startMs + at * barMs;
    const within = stretches.filter(([from, to]) => from < fromMs + barMs && to > fromMs);
    return STATES.findLast((state) => within.some((it) => it[2] === state)) ?? "unknown";
  });
  const bars = states.map((state, at) =>
    h("i", { class: `state-${state}`, title: `${moment(startMs + at * barMs)}: ${names[state]}` }),
  );
  const label = `${name}: ${[...new Set(states)].map((state) => names[state]).join(", ")}`;
  return h(
    "div",
    { class: "strip" },
    h("small", {}, name),
    h("div", { role: "img", "aria-label": label }, bars),
  );
}

/** @param {any} response */
function availabilityCards({ summary, nodes }) {
  if (!summary) return h("section", {}, t("No node has a record yet."));
  const { recorded_ms, unavailable_ms, down_ms, outages_ms } = summary.availability;
  const endMs = summary.end_ms;
  const startMs = endMs - Math.max(recorded_ms, 1);
  // Rounded down, so that an outage never shows as 100 %.
  const percent = Math.floor(1e6 * (1 - unavailable_ms / Math.max(recorded_ms, 1))) / 1e4;
  const verdict = t("{0} % available", percent.toFixed(4));
  const missing = Object.entries(nodes)
    .filter(([, { Ok }]) => !Ok)
    .map(([id, { Err }]) =>
      h("p", { class: "warning" }, t("The figures lack node {0}: {1}", id, Err)),
    );
  /** @type {Stretch[]} */
  const outages = [...outages_ms].map(([from, to]) => [from, to, "failing"]);
  const strips = [
    strip(t("Cluster"), [[startMs, endMs, "serving"], ...outages], startMs, endMs),
    ...Object.entries(nodes).map(([id, { Ok }]) =>
      strip(t("Node {0}", id), stretchesOf(Ok ?? []), startMs, endMs),
    ),
  ];
  const ends = h(
    "div",
    { class: "strip-ends" },
    [startMs, endMs].map((ms) => h("small", {}, moment(ms))),
  );
  const legend = Object.entries(stateNames()).map(([state, name]) =>
    h("small", {}, h("i", { class: `state-${state}` }), name),
  );
  const totals = Object.entries(summary.nodes).map(([id, node]) => [
    id,
    timeSpan(node.running_ms),
    timeSpan(node.unavailable_ms),
    count(node.commands),
    count(node.unanswered),
  ]);
  const longest = outages
    .sort((a, b) => b[1] - b[0] - (a[1] - a[0]))
    .slice(0, OUTAGES_SHOWN_MAX)
    .map(([from, to]) => [moment(from), timeSpan(to - from)]);
  const heads = [t("Node"), t("Running"), t("Unavailable"), t("Commands"), t("Unanswered")];
  return [
    h(
      "section",
      {},
      h("div", { class: `verdict ${percent >= 99.9 ? "good" : "warning"}` }, verdict),
      figures([
        [t("On record"), timeSpan(recorded_ms)],
        [t("Unavailable"), timeSpan(unavailable_ms)],
        [t("On all nodes together"), timeSpan(down_ms)],
        [t("Outages"), count(outages.length)],
      ]),
      missing,
      strips,
      ends,
      h("div", { class: "legend" }, legend),
    ),
    h(
      "div",
      { class: "grid" },
      card(t("Nodes"), table(heads, totals)),
      card(t("Longest outages"), table([t("Start"), t("Duration")], longest)),
    ),
  ];
}

/** @returns {View} */
function availabilityView() {
  const period = periodSelect(AVAILABILITY_PERIODS_MS, availabilityPeriodMs);
  const cards = h("div", { class: "stack" });
  period.onchange = () => {
    availabilityPeriodMs = Number(period.value);
    refresh();
  };
  const note = t("One stopped node is no outage, unless clients wait for it.");
  /** @type {any} */
  let response;
  return {
    element: h(
      "div",
      {},
      h("div", { class: "row" }, field(t("Period"), period), h("p", {}, h("small", {}, note))),
      cards,
    ),
    async prepare() {
      const period_ms = availabilityPeriodMs;
      response = await call(
        { availability: { period_ms } },
        AbortSignal.timeout(REPORT_TIMEOUT_MS),
      );
    },
    update: () => patch(cards, availabilityCards(response)),
  };
}
