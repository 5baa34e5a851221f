// Chooses round values and times for the axes of charts.

const TIME_STEPS_MS = [
  ...[15, 30].map((seconds) => seconds * 1000),
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * MINUTE_MS),
  ...[1, 2, 3, 6, 12].map((hours) => hours * HOUR_MS),
  ...[1, 2, 7, 14, 28, 91].map((days) => days * DAY_MS),
];

/** Returns up to five values from 0 to at least `peak`. They are round in the unit that shows them.
 * @type {(peak: number, base: number) => number[]} */
function valueTicks(peak, base) {
  const highest = Math.max(peak, 1);
  // From 1000 MiB on, the last tick is in GiB.
  const unit = base ** Math.floor(Math.log((highest * base) / 1000) / Math.log(base));
  const least = highest / unit / 4;
  const power = 10 ** Math.floor(Math.log10(least));
  const step = unit * power * ([1, 2, 5].find((factor) => factor * power >= least) ?? 10);
  const whole = Math.max(step, 1);
  return Array.from({ length: Math.ceil(highest / whole) + 1 }, (_, at) => at * whole);
}

/** Returns up to four times that are round in the browser's zone, with their labels.
 * @type {(startMs: number, endMs: number) => [number, string][]} */
function timeTicks(startMs, endMs) {
  const stepMs = TIME_STEPS_MS.find((ms) => 4 * ms >= endMs - startMs) ?? 182 * DAY_MS;
  /** @param {number} atMs */
  const zoneMs = (atMs) => new Date(atMs).getTimezoneOffset() * MINUTE_MS;
  /** @type {Intl.DateTimeFormatOptions} */
  const format =
    stepMs >= DAY_MS
      ? { month: "short", day: "numeric" }
      : { timeStyle: stepMs < MINUTE_MS ? "medium" : "short", hourCycle: "h23" };
  const first = Math.ceil((startMs - zoneMs(startMs)) / stepMs);
  return [0, 1, 2, 3]
    .map((at) => (first + at) * stepMs)
    .map((localMs) => localMs + zoneMs(localMs + zoneMs(localMs)))
    .filter((atMs) => atMs >= startMs && atMs <= endMs)
    .map((atMs) => [atMs, new Date(atMs).toLocaleString(session.language, format)]);
}
