// The view of placement: the map of partitions on nodes, the moves, and the balancer's next steps.

const STEPS_SHOWN_MAX = 20;
/** With more partitions, the map has narrow columns. */
const WIDE_COLUMNS_MAX = 24;

/** @param {any} scope */
function scopeText({ slots, databases }) {
  if (slots) return t("database {0}, slots {1}-{2}", slots.database, slots.first, slots.last);
  /** @param {number} number */
  const has = (number) => number >= 0 && Boolean(databases & (1 << number));
  const all = [...Array(DATABASES).keys()].filter(has);
  const lasts = all.filter((number) => !has(number + 1));
  const ranges = all
    .filter((number) => !has(number - 1))
    .map((first, at) => (first === lasts[at] ? first : `${first}-${lasts[at]}`));
  return all.length === 1 ? t("database {0}", all[0]) : t("databases {0}", ranges.join(", "));
}

/** @param {any} partition */
const missingReplicas = ({ replicas_wanted, replicas_up }) =>
  Math.max(0, replicas_wanted - replicas_up);

/** Returns the class of a partition's figures. @param {any} partition */
const partitionTone = (partition) =>
  partition.leader === null ? "critical" : missingReplicas(partition) > 0 && "warning";

/** Returns how much of its data a joining replica has. @param {any} seat */
function copiedPercent({ is_up, transfer }) {
  if (!transfer) return is_up ? 100 : 0;
  return Math.floor((100 * transfer.sent_bytes) / Math.max(1, transfer.total_bytes));
}

/** @returns {Record<string, string>} */
const seatNames = () => ({
  leader: t("leader"),
  voter: t("voter"),
  learner: t("copy without a vote"),
  joining: t("joining"),
  leaving: t("leaving"),
  down: t("down"),
});

/** Returns a key of `seatNames`. @type {(seat: any, partition: any, node: any) => string} */
function seatLook(seat, partition, node) {
  if (node.state !== "up") return "down";
  if (seat.state !== "settled") return seat.state;
  if (!seat.is_up) return "down";
  if (partition.leader === node.id) return "leader";
  return seat.is_voter ? "voter" : "learner";
}

/** @type {(look: string, percent: number, attributes?: object) => HTMLElement} */
const seatMark = (look, percent, attributes) =>
  h(
    "span",
    { class: `seat seat-${look}`, ...attributes },
    look === "joining" && h("span", { style: { height: `${percent}%` } }),
  );

/** @type {(partition: any, node: any) => HTMLElement} */
function seatCell(partition, node) {
  const seat = [...partition.seats].find((own) => own.node === node.id);
  if (!seat) return h("td", { class: "place" });
  const [look, percent] = [seatLook(seat, partition, node), copiedPercent(seat)];
  const state = seatNames()[look] + (look === "joining" ? `, ${percent} %` : "");
  const text = t("Partition {0} on node {1}: {2}", partition.partition.group, node.id, state);
  const title = seat.is_pinned ? `${text}, ${t("pinned")}` : text;
  const mark = seatMark(look, percent, { role: "img", "aria-label": title });
  return h("td", { class: seat.is_pinned ? "place pinned" : "place", title }, mark);
}

/** @param {any} node */
function nodeState({ state, is_draining, replicas, votes_in_root }) {
  if (state === "lost") return h("b", { class: "critical" }, t("lost"));
  if (state === "down") return h("b", { class: "critical" }, t("down"));
  if (!is_draining) return t("up");
  return h("b", { class: "warning" }, replicas || votes_in_root ? t("draining") : t("drained"));
}

/** Returns the nodes by the name of their site and rack, the standby site last.
 * @type {(nodes: any[]) => [string, any[]][]} */
function nodesByPlace(nodes) {
  /** @param {any} node */
  const placeOf = ({ site, rack, is_standby }) =>
    [site && (is_standby ? t("Standby site {0}", site) : t("Site {0}", site))]
      .concat(rack && t("Rack {0}", rack))
      .filter(Boolean)
      .join(" · ");
  const sorted = [...nodes].sort(
    (a, b) =>
      a.is_standby - b.is_standby || placeOf(a).localeCompare(placeOf(b), "en", { numeric: true }),
  );
  const places = [...new Set(sorted.map(placeOf))];
  return places.map((place) => [place, sorted.filter((node) => placeOf(node) === place)]);
}

/** @type {(node: any, partitions: any[]) => HTMLElement} */
function nodeRow(node, partitions) {
  const limit = node.capacity_bytes !== null && t("It can hold {0}.", size(node.capacity_bytes));
  return h(
    "tr",
    {},
    h("th", { scope: "row" }, node.id, node.votes_in_root && " ★"),
    h("td", {}, nodeState(node)),
    h("td", {}, node.weight),
    h("td", { title: limit }, size(node.bytes)),
    h("td", {}, node.replicas),
    h("td", {}, node.leaders),
    partitions.map((partition) => seatCell(partition, node)),
  );
}

/** @param {{ nodes: any[], partitions: any[] }} overview */
function placementMap({ nodes, partitions }) {
  const heads = [t("Node"), t("State"), t("Weight"), t("Data"), t("Replicas"), t("Leads")];
  /** @type {(tag: string, view: any, text: number) => HTMLElement} */
  const figure = (tag, view, text) => {
    const title = `${scopeText(view.partition.scope)}: ${size(view.bytes)}`;
    const content = h("span", { class: partitionTone(view) }, text);
    return h(tag, { class: "place", scope: tag === "th" && "col", title }, content);
  };
  const head = h(
    "tr",
    {},
    heads.map((text) => h("th", { scope: "col" }, text)),
    partitions.map((view) => figure("th", view, view.partition.group)),
  );
  const colspan = heads.length + partitions.length;
  const bodies = nodesByPlace(nodes).map(([place, own]) =>
    h(
      "tbody",
      {},
      place && h("tr", {}, h("th", { scope: "rowgroup", colspan }, isolated(place))),
      own.map((node) => nodeRow(node, partitions)),
    ),
  );
  const foot = h(
    "tr",
    {},
    h("th", { scope: "row", colspan: heads.length }, t("Voters that are up")),
    partitions.map((view) => figure("td", view, view.replicas_up)),
  );
  const legend = Object.entries(seatNames()).map(([look, name]) =>
    h("small", {}, seatMark(look, 50), name),
  );
  const look = partitions.length > WIDE_COLUMNS_MAX ? "map narrow" : "map";
  return [
    h(
      "div",
      { class: "legend" },
      legend,
      h("small", {}, h("span", { class: "pinned" }, seatMark("voter", 0)), t("pinned")),
      h("small", {}, `★ ${t("votes in the root")}`),
    ),
    h(
      "div",
      { class: "scroll", tabindex: 0 },
      h("table", { class: look }, h("thead", {}, head), bodies, h("tfoot", {}, foot)),
    ),
  ];
}

/** @param {any[]} partitions */
const movingPartitions = (partitions) =>
  partitions.filter(({ seats }) => [...seats].some(({ state }) => state !== "settled"));

/** @param {any} seat A joining one. */
function moveProgress(seat) {
  if (!seat.transfer) return seat.is_up ? t("catching up") : t("waiting for the data");
  const { sent_bytes, total_bytes } = seat.transfer;
  const text = t("{0} of {1}", size(sent_bytes), size(total_bytes));
  return [h("progress", { max: 100, value: copiedPercent(seat), "aria-label": text }), ` ${text}`];
}

/** @param {any[]} partitions */
function moveTable(partitions) {
  const rows = movingPartitions(partitions).map(({ partition, seats }) => {
    const [leaving, joining] = ["leaving", "joining"].map((state) =>
      [...seats].filter((seat) => seat.state === state),
    );
    return [
      partition.group,
      ...[leaving, joining].map((own) => own.map(({ node }) => node).join(", ") || "–"),
      joining.length > 0 ? moveProgress(joining[0]) : t("leaving"),
    ];
  });
  return table([t("Partition"), t("From node"), t("To node"), t("Progress")], rows);
}

/** Translates a sentence of the balancer, if it is a known one. @param {string} text */
function balancerText(text) {
  const known = session.language === "zh" ? Object.entries(CHINESE_OF_BALANCER) : [];
  for (const [english, chinese] of known) {
    const values = text.match(`^${english.replace(/\{\d\}/g, "(.+)")}$`);
    if (values) return t(chinese, ...values.slice(1));
  }
  return h("span", { lang: "en" }, text);
}

/** @param {any} step */
function stepText({ kind, group, from, to, action }) {
  // A split, or a change that has begun.
  if (from === null && to === null) return balancerText(action);
  if (kind === "copy") return t("copy partition {0} to node {1}", group, to);
  if (kind === "move") return t("move partition {0} from node {1} to node {2}", group, from, to);
  if (kind === "drop") return t("remove partition {0} from node {1}", group, from);
  if (kind === "transfer_leader") return t("let node {0} lead partition {1}", to, group);
  if (from === null) return t("let node {0} vote in the root", to);
  if (to === null) return t("end the vote of node {0} in the root", from);
  return t("pass the vote in the root from node {0} to node {1}", from, to);
}

/** @param {any[]} steps */
function stepTable(steps) {
  const rows = steps
    .slice(0, STEPS_SHOWN_MAX)
    .map((step) => [
      stepText(step),
      balancerText(step.reason),
      step.bytes ? size(step.bytes) : "–",
    ]);
  const rest = steps.length - rows.length;
  return [
    table([t("Step"), t("Reason"), t("Data")], rows),
    rest > 0 && h("p", {}, h("small", {}, t("Further steps: {0}", rest))),
  ];
}

/** Returns the text and its class. @type {(overview: any, findings: any[]) => string[]} */
function balanceVerdict({ balancer, is_paused, partitions, steps, obstacles }, findings) {
  const down = partitions.filter((/** @type {any} */ { leader }) => leader === null).length;
  if (down > 0) return [`${t("Partitions are down")}: ${down} / ${partitions.length}`, "critical"];
  if (balancer === null) return [t("The balancer does not run"), "critical"];
  if (partitions.some(partitionTone)) return [t("Partitions lack replicas"), "warning"];
  if (is_paused) return [t("The balancer is paused"), "warning"];
  if (findings.some(({ kind }) => kind === "balance"))
    return [t("The balance is stuck"), "warning"];
  if (steps.length > 0 || movingPartitions(partitions).length > 0)
    return [t("The cluster is balancing"), ""];
  if (obstacles.length > 0) return [t("The balancer has no step to take"), "warning"];
  return [t("The cluster is balanced"), "good"];
}

/** @param {{ overview: any, findings: any[] }} report */
function placementCards({ overview, findings }) {
  if (!overview?.partitions.length) {
    const hint = t("Every node has all data. `kvctl database split` lets nodes share them.");
    return card(t("The cluster has no partitions"), h("p", {}, hint));
  }
  const { nodes, partitions, steps, obstacles } = overview;
  const [verdict, tone] = balanceVerdict(overview, findings);
  const kinds = ["no_leader", "missing_replicas", "balance", "placement", "partitions"];
  const facts = [
    [t("Nodes"), nodes.length],
    [t("Partitions"), partitions.length],
    [t("Missing replicas"), sum(...partitions.map(missingReplicas))],
    [t("Moves"), movingPartitions(partitions).length],
    [t("Next steps"), steps.length],
  ];
  return [
    h(
      "section",
      {},
      h("div", { role: "status" }, h("div", { class: `verdict ${tone}` }, verdict)),
      figures(facts),
      findings.filter(({ kind }) => kinds.includes(kind)).map(advice),
      [...obstacles].map((text) =>
        h(
          "div",
          { class: "finding warning" },
          h("p", {}, h("b", {}, t("Obstacle: ")), balancerText(text)),
        ),
      ),
    ),
    card(t("Partitions on nodes"), placementMap(overview)),
    card(t("Moves"), moveTable(partitions)),
    card(t("Next steps"), stepTable(steps)),
  ];
}

/** @returns {View} */
function placementView() {
  const cards = h("div", { class: "stack" });
  return { element: h("div", {}, cards), update: (report) => patch(cards, placementCards(report)) };
}
