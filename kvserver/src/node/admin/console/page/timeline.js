// Keeps the nodes' samples and elections for the chosen period.
//
// Reports bring the samples of the last hour as they are taken. What the nodes have stored is
// requested less often: it reaches back a week, and beyond their restarts.

const SAMPLE_MS = 5000;
const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
const DAY_MS = 24 * HOUR_MS;
const PERIODS_MS = [5, 15, 60, 360, 1440, 10_080].map((minutes) => minutes * MINUTE_MS);
const STORED_REFRESH_MS = 30_000;

/** @typedef {{ at_ms: number, term: number, leader: number }} Election */
/** The start, the end and the value of a sample. @typedef {[number, number, number]} Point */

const timeline = {
  /** The reported samples of each node by their end. @type {Map<string, Map<number, any>>} */
  nodes: new Map(),
  /** Each node's last response. @type {Map<string, { points: any[], elections: Election[] }>} */
  stored: new Map(),
  /** The length of the stored points. */
  stepMs: SAMPLE_MS,
  /** Describes the last request for them, which is repeated when this changes. */
  storedFor: "",
  nowMs: 0,
  periodMs: 15 * MINUTE_MS,
  /** The middle of the minute that the user inspects. @type {number | null} */
  momentMs: null,
};

/** Returns the part of the nodes' last hour that the next report should have. */
function reportWindow() {
  const { nodes, periodMs, momentMs, nowMs } = timeline;
  const newestMs = [...nodes.values()].map((samples) => Math.max(0, ...samples.keys()));
  return {
    length_ms: momentMs ? MINUTE_MS : Math.min(periodMs, HOUR_MS),
    end_ms: momentMs && momentMs + MINUTE_MS / 2,
    samples_after_ms: Math.min(nowMs, ...newestMs),
  };
}

/** @param {any} report */
function keepSamples({ nodes }) {
  timeline.nowMs = nodes[session.node_id].Ok.now_ms;
  timeline.nodes = new Map(
    Object.entries(nodes).map(([id, node]) => {
      const all = [...(timeline.nodes.get(id)?.values() ?? []), ...(node.Ok?.samples ?? [])];
      const kept = all.filter((sample) => Math.abs(timeline.nowMs - sample.end_ms) <= HOUR_MS);
      return [id, new Map(kept.map((sample) => [sample.end_ms, sample]))];
    }),
  );
}

/** Requests the stored history, unless that of the page is recent. @param {any} report */
async function keepStored({ nodes }) {
  const { periodMs, nowMs } = timeline;
  const terms = Object.values(nodes).map(({ Ok }) => [Ok?.status.term, Ok?.status.leader]);
  // A node notes an election up to 250 ms after its status shows it.
  const noted = Math.max(0, ...elections().map(({ term }) => term));
  const lacksElection = terms.some(([term, leader]) => leader && term > noted);
  const request = [periodMs, Math.floor(nowMs / STORED_REFRESH_MS), terms].join();
  if (timeline.storedFor === request) return;
  const signal = AbortSignal.timeout(REPORT_TIMEOUT_MS);
  const response = await call({ history: { period_ms: periodMs } }, signal);
  if (periodMs !== timeline.periodMs) return;
  if (response.step_ms !== timeline.stepMs) timeline.stored.clear();
  for (const [id, { Ok }] of Object.entries(response.nodes)) if (Ok) timeline.stored.set(id, Ok);
  const isRepeated = timeline.storedFor === `${request}?`;
  timeline.stepMs = response.step_ms;
  timeline.storedFor = lacksElection && !isRepeated ? `${request}?` : request;
}

/** Returns each election once, at the time when the first node knew it. */
function elections() {
  const all = [...timeline.stored.values()].flatMap((node) => node.elections);
  const latestFirst = all.sort((a, b) => b.at_ms - a.at_ms);
  return [...new Map(latestFirst.map((election) => [election.term, election])).values()];
}

/** Returns a node's samples in the period, the oldest first. @param {string} id */
function samplesOf(id) {
  const stored = timeline.stored.get(id)?.points ?? [];
  // A node of an earlier release stores none.
  const usesReported = timeline.stepMs === SAMPLE_MS || stored.length === 0;
  const reported = [...((usesReported && timeline.nodes.get(id)?.values()) || [])];
  const all = [...reported.map((it) => ({ ...it, start_ms: it.end_ms - SAMPLE_MS })), ...stored];
  return [...new Map(all.map((sample) => [sample.end_ms, sample])).values()]
    .filter(({ end_ms }) => end_ms >= timeline.nowMs - timeline.periodMs)
    .sort((a, b) => a.end_ms - b.end_ms);
}

/** A young cluster fills the chart. */
function shownMs() {
  const firstMs = Math.min(
    ...[...timeline.nodes.keys()].map((id) => samplesOf(id)[0]?.end_ms ?? Infinity),
  );
  if (timeline.periodMs > HOUR_MS) return timeline.periodMs;
  return Math.min(timeline.periodMs, Math.max(timeline.nowMs - firstMs, MINUTE_MS));
}

/** Combines the nodes' samples that overlap within a step.
 * @param {(sample: any) => number} read
 * @param {(...values: number[]) => number} combine
 * @param {string[]} ids */
function points(read, combine, ids = [...timeline.nodes.keys()]) {
  /** @type {Point[]} */
  const combined = [];
  /** @param {number} atMs */
  const step = (atMs) => Math.floor(atMs / timeline.stepMs);
  const samples = ids.flatMap(samplesOf).sort((a, b) => a.start_ms - b.start_ms);
  for (const sample of samples) {
    const [startMs, endMs, value] = combined.at(-1) ?? [0, 0, 0];
    if (sample.start_ms < endMs && step(sample.start_ms) === step(startMs)) {
      combined.splice(-1, 1, [
        startMs,
        Math.max(endMs, sample.end_ms),
        combine(value, read(sample)),
      ]);
    } else combined.push([sample.start_ms, sample.end_ms, read(sample) ?? 0]);
  }
  return combined;
}

/** @type {(periodsMs: number[], chosenMs: number) => HTMLSelectElement} */
const periodSelect = (periodsMs, chosenMs) =>
  select(
    periodsMs.map((ms) => {
      if (ms <= HOUR_MS) return [ms, t("Last {0} minutes", ms / MINUTE_MS)];
      return [
        ms,
        ms <= DAY_MS ? t("Last {0} hours", ms / HOUR_MS) : t("Last {0} days", ms / DAY_MS),
      ];
    }),
    chosenMs,
  );

/** Returns the controls that choose the period, and a minute in it without a pointer.
 * @param {boolean} hasMoment */
function periodControls(hasMoment) {
  const period = periodSelect(PERIODS_MS, timeline.periodMs);
  const endMs = Math.floor((timeline.nowMs || Date.now()) / MINUTE_MS) * MINUTE_MS;
  const minutes = Array.from({ length: 60 }, (_, ago) => endMs - ago * MINUTE_MS);
  const moments = [...new Set([timeline.momentMs ?? endMs, ...minutes])];
  const minute = select(
    [[0, t("Whole period")], ...moments.map((atMs) => [atMs, clock(atMs)])],
    timeline.momentMs,
  );
  const onchange = () => {
    timeline.periodMs = Number(period.value);
    timeline.momentMs = Number(minute.value) || null;
    refresh();
  };
  return h(
    "div",
    { class: "row", onchange },
    field(t("Period"), period),
    hasMoment && field(t("The minute around"), minute),
    h(
      "p",
      {},
      h("small", {}, t("Click a chart to see the requests of a minute in the last hour.")),
    ),
  );
}
