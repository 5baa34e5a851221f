// The views of the whole cluster: overview, requests and members.

const STAGES = ["parse", "propose", "queue", "wal", "quorum", "apply", "reply"];

/** Returns the status of the latest leader or, without one, of this node. @param {any} report */
function bestStatus({ nodes }) {
  const leaders = Object.values(nodes)
    .map((node) => node.Ok?.status)
    .filter((status) => status?.role === "leader");
  return leaders.sort((a, b) => b.term - a.term)[0] ?? nodes[session.node_id].Ok.status;
}

/** Returns none for a cluster that was never split. @type {(report: any) => any[]} */
const partitionsOf = (report) => report.overview?.partitions ?? [];

/** @param {Record<string, number>} tally */
const ranked = (tally) => Object.entries(tally).sort(([, a], [, b]) => b - a);

/** @type {(title: string, format: (value: number) => string, name: string) => HTMLElement} */
const nodeChart = (title, format, name) =>
  chart(
    title,
    format,
    [...timeline.nodes.keys()].map((id) => [
      t("Node {0}", id),
      points((sample) => sample[name], sum, [id]),
    ]),
  );

const requestCharts = () => [
  nodeChart(t("Commands per second"), count, "commands_per_second"),
  chart(
    t("Latency at the slowest node"),
    duration,
    ["p50", "p99", t("max")].map((name, at) => [
      name,
      points((sample) => sample.latency_us[at], Math.max),
    ]),
  ),
  chart(
    t("Stages of a write, mean"),
    duration,
    STAGES.map((name, at) => [name, points((sample) => sample.stages_us[at], Math.max)]),
  ),
];

/** @param {any} finding */
function advice({ severity, at_ms, problem, remedy }) {
  const when =
    at_ms &&
    t(
      "{0}, {1} min ago: ",
      clock(at_ms),
      Math.max(0, Math.round((timeline.nowMs - at_ms) / MINUTE_MS)),
    );
  return h(
    "div",
    { class: `finding ${severity}` },
    h("p", {}, h("b", {}, when), isolated(problem)),
    h("p", {}, h("b", {}, t("Advice: ")), remedy),
  );
}

/** @param {any} report */
function summary(report) {
  const { findings, workload } = report;
  const status = bestStatus(report);
  const worst = findings[0];
  let verdict = t("The cluster is healthy");
  if (worst?.kind === "no_leader") verdict = t("The cluster is unavailable");
  else if (worst?.severity === "critical") verdict = t("The cluster needs action");
  else if (worst) verdict = t("The cluster serves requests, with warnings");
  const [client] = ranked(workload.by_client);
  // The newest sample may lack some nodes.
  const rates = [...timeline.nodes.values()].map((samples) => {
    const endMs = Math.floor((timeline.nowMs - 1000) / SAMPLE_MS) * SAMPLE_MS;
    return (samples.get(endMs) ?? samples.get(endMs - SAMPLE_MS))?.commands_per_second ?? 0;
  });
  // A node's own figure lacks the partitions of the others.
  const partitions = partitionsOf(report);
  const keys = partitions.length > 0 ? sum(...partitions.map(({ keys }) => keys)) : status.keys;
  const facts = [
    [t("Leader"), status.role === "leader" ? t("Node {0}", status.node_id) : "–"],
    [t("Commands per second"), count(sum(...rates))],
    [t("Keys"), count(keys)],
    [
      t("Busiest client"),
      client ? [isolated(client[0]), `, ${percent(client[1], workload)}`] : "–",
    ],
  ];
  return [
    h(
      "div",
      { role: "status" },
      h("div", { class: `verdict ${worst?.severity ?? "good"}` }, verdict),
    ),
    figures(facts),
    ...findings.map(advice),
  ];
}

/** @type {(commands: number, workload: any) => string} */
const percent = (commands, workload) =>
  `${Math.round((100 * commands) / workload.commands)}\u00a0%`;

/** @type {(status: any, id: number) => any} */
const memberOf = (status, id) => [...(status.members ?? [])].find(({ node_id }) => node_id === id);

/** Returns the higher of the leader's figure and the standby node's own.
 * @type {(report: any, id: number) => string} */
function standbyLag({ nodes }, id) {
  const lags = Object.values(nodes).map(
    ({ Ok: node }) => node && memberOf(node.status, id)?.lag_ms,
  );
  const known = lags.filter((ms) => typeof ms === "number");
  return known.length ? timeSpan(Math.max(...known)) : "–";
}

/** @param {any} report */
function nodeTable(report) {
  const leader = bestStatus(report);
  const hasSites = [...(leader.members ?? [])].some(({ site }) => site);
  const rows = Object.entries(report.nodes).map(([id, { Ok: node }]) => {
    const { site, standby } = memberOf(leader, Number(id)) ?? {};
    const place = hasSites ? [isolated(site ?? "–"), standbyLag(report, Number(id))] : [];
    if (!node) return [id, h("b", { class: "critical" }, t("unreachable")), ...place];
    const { status } = node;
    const role = standby ? t("standby") : t(status.role);
    return [
      id,
      status.role === "leader" ? h("b", { class: "good" }, t("leader")) : role,
      ...place,
      status.term,
      count(Math.max(0, leader.commit - status.applied) || 0),
      status.addresses.redis,
      count(status.clients),
      size(status.store_bytes),
      size(node.resident_bytes),
      node.disk_free_bytes === null ? "–" : size(node.disk_free_bytes),
      status.version,
    ];
  });
  return table(
    [
      t("Node"),
      t("Role"),
      ...(hasSites ? [t("Site"), t("Lag of the standby")] : []),
      t("Term"),
      t("Entries behind"),
      t("Redis address"),
      t("Connections"),
      t("Data"),
      t("Memory"),
      t("Free disk"),
      t("Version"),
    ],
    rows,
  );
}

/** Returns the replicas of a partition that have its data, the most advanced first.
 * @type {(report: any, group: number) => any[]} */
const replicasOf = ({ nodes }, group) =>
  Object.values(nodes)
    .flatMap((node) => node.Ok?.partitions?.node.replicas ?? [])
    .filter(({ partition, is_joining }) => partition.group === group && !is_joining)
    .sort((a, b) => b.applied - a.applied);

/** Returns the figures of each database that has keys or is divided. @param {any} report */
function databaseTable(report) {
  const partitions = partitionsOf(report).map(({ partition }) => partition);
  const all = partitions.flatMap(({ group }) => replicasOf(report, group)[0]?.databases ?? []);
  const rows = [...Array(DATABASES).keys()].flatMap((number) => {
    const sizes = all.filter(({ database }) => database === number);
    const parts = partitions.filter(({ scope }) => scope.slots?.database === number);
    if (sizes.length === 0 && parts.length === 0) return [];
    /** @type {(name: string) => number} */
    const total = (name) => sum(0, ...sizes.map((part) => part[name]));
    return [[number, parts.length || t("whole"), count(total("keys")), size(total("bytes"))]];
  });
  return table([t("Database"), t("Partitions"), t("Keys"), t("Data")], rows);
}

/** Returns nothing for a cluster that was never split. @param {any} report */
function partitionCards(report) {
  const rows = partitionsOf(report).map((view) => {
    const { partition, leader, replicas_up, replicas_wanted } = view;
    const applied = replicasOf(report, partition.group).map((own) => own.applied);
    return [
      partition.group,
      scopeText(partition.scope),
      leader === null ? h("b", { class: "critical" }, t("no leader")) : t("Node {0}", leader),
      h("span", { class: partitionTone(view) }, `${replicas_up}/${replicas_wanted}`),
      count(applied[0] - applied.at(-1) || 0),
      count(view.keys),
      size(view.bytes),
      count(report.workload.writes_by_partition?.[partition.group] ?? 0),
    ];
  });
  if (rows.length === 0) return [];
  const heads = [
    t("Partition"),
    t("Scope"),
    t("Leader"),
    t("Replicas"),
    t("Entries behind"),
    t("Keys"),
    t("Data"),
    t("Writes"),
  ];
  return [card(t("Databases"), databaseTable(report)), card(t("Partitions"), table(heads, rows))];
}

/** Returns nothing if all nodes keep all values in memory. @param {any} report */
function tierCard({ nodes }) {
  /** @type {(value: number | null, format: (value: number) => string) => string} */
  const ifKnown = (value, format) => (typeof value === "number" ? format(value) : "–");
  const rows = Object.entries(nodes).flatMap(([id, { Ok: node }]) => {
    const tiers = node?.status.tiers;
    if (!tiers) return [];
    const row = [
      id,
      size(tiers.hot_bytes),
      size(tiers.hot_bytes_max),
      size(tiers.cold_bytes),
      ifKnown(tiers.hit_rate, (rate) => `${count(100 * rate)}\u00a0%`),
      ifKnown(tiers.read_p50_us, duration),
      ifKnown(tiers.read_p99_us, duration),
      ifKnown(tiers.write_amplification, count),
    ];
    return [row];
  });
  if (rows.length === 0) return [];
  const heads = [
    t("Node"),
    t("Hot"),
    t("Limit"),
    t("Cold"),
    t("Hit rate"),
    t("Cold read, p50"),
    t("Cold read, p99"),
    t("Bytes written per byte changed"),
  ];
  const note = h("small", {}, t("Rates and latencies cover the time since each node's start."));
  return card(t("Hot and cold values"), table(heads, rows), note);
}

/** @param {any} report */
function archiveCard({ archives }) {
  if (archives.length === 0) return [];
  /** @type {Record<string, string[]>} */
  const states = {
    current: [t("up to date"), "good"],
    starting: [t("first snapshot in progress"), ""],
    behind: [t("behind"), "warning"],
    failing: [t("fails"), "warning"],
    silent: [t("no reports"), "warning"],
  };
  const rows = [...archives].map(({ location, state, age_ms, newest_unix_ms: newestMs }) => {
    const [text, look] = states[state] ?? ["–", ""];
    const times = newestMs === null ? ["–", "–"] : [timeSpan(age_ms), moment(newestMs)];
    return [isolated(location), h("b", { class: look }, text), ...times];
  });
  const heads = [t("Archive"), t("State"), t("Age"), t("Restores up to")];
  return card(t("Continuous backups"), table(heads, rows));
}

/** @returns {View} */
function overviewView() {
  const top = h("section");
  const nodes = h("div");
  const partitions = h("div", { class: "stack" });
  const tiers = h("div");
  const archives = h("div");
  const charts = h("div", { class: "grid" });
  timeline.momentMs = null;
  return {
    element: h(
      "div",
      {},
      top,
      card(t("Nodes"), nodes),
      partitions,
      tiers,
      archives,
      periodControls(false),
      charts,
    ),
    prepare: keepStored,
    update(report) {
      patch(top, summary(report));
      patch(nodes, nodeTable(report));
      patch(partitions, partitionCards(report));
      patch(tiers, tierCard(report));
      patch(archives, archiveCard(report));
      patch(
        charts,
        requestCharts(),
        nodeChart(t("Connections"), count, "connections"),
        nodeChart(t("Memory"), size, "resident_bytes"),
        nodeChart(t("Log and snapshots"), size, "disk_bytes"),
      );
    },
  };
}

/** @returns {View} */
function requestsView() {
  const charts = h("div", { class: "grid" });
  const tallies = h("div", { class: "grid" });
  const slow = h("div");
  /** @type {Record<string, string>} */
  const causes = {
    keys: "KEYS",
    large_value: t("large value"),
    large_collection: t("large collection"),
    script: t("script"),
    leader_wait: t("wait for a leader"),
    slow_disk: t("disk sync"),
    slow_replication: t("replication"),
    busy: t("other work"),
  };
  return {
    element: h("div", {}, periodControls(true), charts, card(t("Slow requests"), slow), tallies),
    prepare: keepStored,
    update({ workload, findings }) {
      patch(charts, requestCharts());
      const lists = [
        [t("Busiest clients"), workload.by_client],
        [t("Busiest commands"), workload.by_command],
        [t("Busiest keys"), workload.by_key],
      ];
      patch(
        tallies,
        lists.map(([title, tally]) => {
          const rows = ranked(tally)
            .slice(0, 10)
            .map(([name, commands]) => [
              isolated(name),
              count(commands),
              percent(commands, workload),
            ]);
          return card(title, table([t("Name"), t("Commands"), t("Share")], rows));
        }),
      );
      const rows = [...workload.slow]
        .sort((a, b) => b.took_us - a.took_us)
        .map((kind) => [
          kind.command.toUpperCase(),
          causes[kind.cause],
          count(kind.count),
          duration(kind.took_us),
          clock(kind.end_ms),
          isolated(kind.key),
          isolated(kind.client),
        ]);
      const heads = [
        t("Command"),
        t("Likely cause"),
        t("Count"),
        t("Slowest"),
        t("Time"),
        t("Key"),
        t("Client"),
      ];
      const note = timeline.periodMs > HOUR_MS && t("The tables cover only the last hour.");
      patch(
        slow,
        h("small", {}, note),
        table(heads, rows),
        [...findings].filter((finding) => finding.at_ms).map(advice),
      );
    },
  };
}

/** @param {unknown} action */
async function operate(action) {
  announce(t("In progress…"), "warning");
  const result = await call(action);
  announce(t("Done."));
  refresh();
  return result;
}

/** @param {any} [report] The latest. */
async function addMember(report) {
  const id = h("input", { type: "number", min: 1, required: true });
  const address = h("input", { required: true, placeholder: "10.0.0.4:7001" });
  const ports = [1000, 2000].map((above) =>
    h("input", { type: "number", min: 1, max: 65535, placeholder: `PORT + ${above}` }),
  );
  const fields = [
    field(t("Node id"), id),
    field(t("Peer address (HOST:PORT)"), address),
    field(t("Redis port"), ports[0]),
    field(t("Admin port"), ports[1]),
  ];
  const [question, hint] =
    report && partitionsOf(report).length > 0
      ? [
          t("Add this node?"),
          t("Start it with --join. The balancer gives it its share of the data."),
        ]
      : [
          t("Add this node as a learner?"),
          t("Start it with --join. It receives all data, and votes once you promote it."),
        ];
  if (!(await ask(question, h("p", {}, hint), fields))) return;
  const [redis_port, admin_port] = ports.map((port) => Number(port.value) || null);
  await operate({
    add: { node: Number(id.value), address: address.value.trim(), redis_port, admin_port },
  });
}

async function saveBackup() {
  if (
    !(await ask(t("Download a backup?"), t("The leader takes a snapshot of all data and users.")))
  )
    return;
  const backup = await operate("backup");
  const href = URL.createObjectURL(backup);
  const suffix = backup.type === "application/x-tar" ? "tar" : "snap";
  h("a", { href, download: `squall-${new Date().toISOString().slice(0, 10)}.${suffix}` }).click();
  setTimeout(() => URL.revokeObjectURL(href), MINUTE_MS);
}

/** @returns {View} */
function membersView() {
  const list = h("div");
  const actions = {
    transfer: [t("Make leader"), t("Writes pause briefly.")],
    promote: [t("Promote"), t("The node then counts towards the majority.")],
    remove: [t("Remove"), t("The node stops, and cannot return with its data.")],
  };
  /** @type {(name: keyof actions, id: number) => HTMLElement} */
  const action = (name, id) => {
    const [label, effect] = actions[name];
    // The id in an attribute also keeps `patch` from reusing another node's button.
    const title = t("{0}: node {1}", label, id);
    const [confirm, look] = name === "remove" ? [warn, DANGER] : [ask, {}];
    const act = async () => (await confirm(`${title}?`, effect)) && operate({ [name]: id });
    return button(label, act, { "aria-label": title, ...look });
  };
  return {
    element: h(
      "div",
      {},
      card(
        t("Members"),
        list,
        h(
          "p",
          {},
          button(t("Add a node"), () => addMember(lastReport)),
        ),
      ),
      card(t("Backup"), button(t("Save a snapshot"), saveBackup)),
    ),
    update(report) {
      const { members = [], leader } = bestStatus(report);
      // With partitions, the balancer chooses the root's voters, and the others stay learners.
      const isSplit = partitionsOf(report).length > 0;
      /** @param {string} role */
      const roleName = (role) => (isSplit && role === "learner" ? t("member") : t(role));
      const rows = [...members].map(({ node_id: id, peer_role: role, standby, rpc }) => [
        id,
        [
          standby ? t("standby") : roleName(id === leader ? "leader" : role),
          !report.nodes[id]?.Ok && h("b", { class: "critical" }, ` ${t("unreachable")}`),
        ],
        rpc,
        [
          // A vote from the other site would delay commits. `kvctl site switch` swaps whole sites.
          id !== leader && !standby && role !== "learner" && action("transfer", id),
          !isSplit && !standby && role === "learner" && action("promote", id),
          action("remove", id),
        ],
      ]);
      patch(list, table([t("Node"), t("Role"), t("Peer address (HOST:PORT)"), t("Actions")], rows));
    },
  };
}
