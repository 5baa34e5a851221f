// Lists a node's fibers, and draws its flame graphs from folded stacks.

const PROFILE_SECONDS = 5;
const FIBERS_SHOWN = 500;

/**
 * @typedef {object} StackFrame
 * @property {string} name
 * @property {string} label
 * @property {string} kind
 * @property {number} weight
 * @property {Map<string, StackFrame>} callees
 */

/**
 * Returns the name, label and kind of an element of a folded stack, as squall-profile draws them.
 * @param {string} element
 * @param {number} depth 0 for the whole profile, 1 for a fiber
 */
function describeFrame(element, depth) {
  if (depth <= 1) return { name: element, label: element, kind: "fiber" };
  const name = element.replace(/_\[r\]$/, "");
  const label = name.split("::").slice(-2).join("::").replace("{{closure}}", "{closure}");
  if (name !== element) return { name, label, kind: "runtime" };
  return { name, label, kind: /^\[(?!unknown)[a-z-]+\]$/.test(name) ? "wait" : "program" };
}

/** @param {string} folded */
function flameGraph(folded) {
  /** @type {StackFrame} */
  const root = { ...describeFrame(t("all"), 0), weight: 0, callees: new Map() };
  const kinds = new Set();
  for (const [, stack, weight] of folded.matchAll(/^(.*) (\d+)$/gm)) {
    root.weight += Number(weight);
    let callees = root.callees;
    for (const [index, element] of stack.split(";").entries()) {
      const frame = callees.get(element) ?? {
        ...describeFrame(element, index + 1),
        weight: 0,
        callees: new Map(),
      };
      frame.weight += Number(weight);
      callees.set(element, frame);
      kinds.add(frame.kind);
      callees = frame.callees;
    }
  }
  if (root.weight === 0) return h("p", {}, t("No samples: the node was idle."));
  const graph = h("div", { class: "frames" });
  /** @type {(frame: StackFrame, caller: StackFrame, top: StackFrame) => HTMLElement} */
  function draw(frame, caller, top) {
    const share = `${count((100 * frame.weight) / root.weight)} %`;
    const attributes = { title: `${frame.name}, ${share}`, class: `kind-${frame.kind}` };
    const zoom = () => {
      const next = frame === top ? root : frame;
      graph.replaceChildren(draw(next, next, next));
      graph.querySelector("button").focus();
    };
    const wide = [...frame.callees.values()].filter(({ weight }) => weight > top.weight / 200);
    const callees = wide
      .sort((a, b) => b.weight - a.weight)
      .map((callee) => draw(callee, frame, top));
    return h(
      "div",
      { style: { width: `${(100 * frame.weight) / caller.weight}%` } },
      button(`${frame.label}, ${share}`, zoom, attributes),
      h("div", { class: "frames" }, callees),
    );
  }
  graph.append(draw(root, root, root));
  const names = {
    fiber: t("fiber"),
    program: t("program"),
    runtime: t("runtime"),
    wait: t("wait"),
  };
  const legend = Object.entries(names)
    .filter(([kind]) => kinds.has(kind))
    .map(([kind, name]) => h("small", {}, h("i", { class: `kind-${kind}` }), name));
  return h(
    "div",
    {},
    h("p", {}, t("Click a frame to zoom in, and the top frame to zoom out.")),
    h("div", { class: "legend" }, legend),
    graph,
  );
}

/** @param {string} text */
function fiberList(text) {
  const fibers = [...text.matchAll(/^fiber (\d+)(?: '(.*)')? on worker (\d+): (.*)$/gm)];
  const filter = h("input", { type: "search" });
  const list = h("div");
  filter.oninput = () => {
    const rows = fibers
      .filter(([line]) => line.includes(filter.value))
      .slice(0, FIBERS_SHOWN)
      .map((match) => match.slice(1));
    patch(
      list,
      t("{0} of {1} fibers", rows.length, fibers.length),
      table(["ID", t("Name"), t("Worker"), t("State")], rows),
    );
  };
  filter.oninput();
  return h("div", {}, field(t("Filter"), filter), list);
}

/** @returns {View} */
function fibersView() {
  const node = select([[session.node_id]]);
  const result = h("div");
  /** @type {(label: string, path: string, render: (text: string) => Node) => HTMLElement} */
  const loader = (label, path, render) =>
    button(label, async () => {
      const id = Number(node.value);
      if (render === flameGraph) announce(t("Sampling for {0} s…", PROFILE_SECONDS), "warning");
      const text = await call({ page: { node: id, path } });
      result.replaceChildren(card(t("{0}: node {1}", label, id), render(text)));
      announce("");
    });
  const query = `?folded=1&seconds=${PROFILE_SECONDS}`;
  const buttons = [
    loader(t("Fibers"), "/fibers", fiberList),
    loader(t("Flame graph of computing"), `/debug/profile${query}`, flameGraph),
    loader(t("Flame graph of waiting"), `/debug/offcpu${query}`, flameGraph),
  ];
  node.onchange = () => buttons[0].click();
  buttons[0].click();
  return {
    element: h("div", {}, h("div", { class: "row" }, field(t("Node"), node), buttons), result),
    update({ nodes }) {
      const chosen = node.value in nodes ? node.value : String(session.node_id);
      patch(
        node,
        Object.keys(nodes).map((id) => h("option", {}, id)),
      );
      if (node.value !== chosen) node.value = chosen;
    },
  };
}
