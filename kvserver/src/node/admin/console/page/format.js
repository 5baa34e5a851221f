// Formats figures and times.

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

/** Returns the time, and the date unless it is today's. @param {number} atMs */
function moment(atMs) {
  const date = new Date(atMs);
  if (date.toDateString() === new Date().toDateString()) return clock(atMs);
  const day = date.toLocaleDateString(session.language, { month: "short", day: "numeric" });
  return `${day} ${clock(atMs)}`;
}

/** Returns a length of time in its largest units, such as "2 h 5 min". @param {number} ms */
function timeSpan(ms, unitsMax = 2) {
  if (ms < 60_000) return t("{0} s", count(ms < 10_000 ? ms / 1000 : Math.floor(ms / 1000)));
  const seconds = Math.floor(ms / 1000);
  const amounts = [seconds / 86_400, (seconds / 3600) % 24, (seconds / 60) % 60, seconds % 60];
  const [days, hours, minutes, rest] = amounts.map(Math.floor);
  const first = amounts.findIndex((amount) => amount >= 1);
  return [t("{0} d", count(days)), t("{0} h", hours), t("{0} min", minutes), t("{0} s", rest)]
    .filter((_, at) => at >= first && at < first + unitsMax && amounts[at] >= 1)
    .join(" ");
}
