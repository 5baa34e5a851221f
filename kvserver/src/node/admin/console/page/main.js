// Signs in, shows the chosen view, and keeps it up to date.

const REFRESH_MS = 2000;
const REPORT_TIMEOUT_MS = 10_000;
/** Each includes the ones before it. @type {(string | null)[]} */
const PERMISSIONS = [null, "keys", "observe", "operate"];

const outage = h("div", { class: "notice", role: "alert" });
/** @type {View} */
let view;
/** @type {any} */
let lastReport;
/** Only the latest refresh may show its result, and schedule the next. */
let refreshes = 0;

async function refresh() {
  const own = ++refreshes;
  if (!view.update || document.hidden) return;
  const window = reportWindow();
  try {
    const report = await call(
      { report: { window, language: session.language } },
      AbortSignal.timeout(REPORT_TIMEOUT_MS),
    );
    if (own !== refreshes) return;
    keepSamples(report);
    lastReport = report;
    await view.prepare?.(report);
    if (own !== refreshes) return;
    view.update?.(report);
    patch(outage);
  } catch (error) {
    if (own === refreshes) showOutage(/** @type {Error} */ (error));
  }
  setTimeout(() => own === refreshes && refresh(), REFRESH_MS);
}

/** @param {Error} error */
function showOutage(error) {
  const members = [...((lastReport && bestStatus(lastReport).members) ?? [])];
  const links = members
    .filter(({ node_id }) => node_id !== session.node_id)
    .flatMap(({ node_id, admin }) => [
      " ",
      h("a", { href: `//${admin}/` }, t("Node {0}", node_id)),
    ]);
  const text = t(
    "Node {0} sends no report ({1}), so this page is outdated. Other consoles:",
    session.node_id,
    error.message,
  );
  patch(outage, h("p", { class: "critical" }, text, links));
  document.querySelector(".verdict")?.remove();
}

/** @type {(user: string, password: string) => Promise<void>} */
async function signIn(user, password) {
  Object.assign(session, { user, password });
  Object.assign(session, await call("sign_in"));
  show();
}

function signOut() {
  Object.assign(session, { password: "", right: null });
  Object.assign(shell, { database: 0, history: [], entries: [] });
  show();
}

/** @returns {View} */
function signInView() {
  const user = h("input", {
    value: session.user,
    autocomplete: "username",
    autocapitalize: "none",
  });
  const password = h("input", { type: "password", autocomplete: "current-password" });
  const onsubmit = handler(() => signIn(user.value, password.value));
  const form = h(
    "form",
    { class: "row", onsubmit },
    field(t("User"), user),
    field(t("Password"), password),
    h("button", { class: "primary" }, t("Sign in")),
  );
  return { element: h("div", {}, card(t("Sign in with a user of the store"), form)) };
}

function switchLanguage() {
  session.language = session.language === "zh" ? "en" : "zh";
  localStorage.setItem("language", session.language);
  show();
}

/** @param {string} hash */
const tabOf = (hash) => hash.split(/[/?]/)[0];

/** @param {HashChangeEvent} event */
function followUrl({ oldURL }) {
  document.querySelector("dialog")?.close();
  const isSameTab = tabOf(new URL(oldURL).hash) === tabOf(location.hash);
  if (isSameTab && view.navigate) view.navigate();
  else show();
}

function show() {
  const level = PERMISSIONS.indexOf(session.right);
  const tabs = [
    { href: "#overview", title: t("Overview"), make: overviewView, needs: "observe" },
    { href: "#placement", title: t("Placement"), make: placementView, needs: "observe" },
    { href: "#requests", title: t("Requests"), make: requestsView, needs: "observe" },
    { href: "#availability", title: t("Availability"), make: availabilityView, needs: "observe" },
    { href: "#keys", title: t("Keys"), make: keysView, needs: "keys" },
    { href: "#command", title: t("Command line"), make: shellView, needs: "keys" },
    { href: "#fibers", title: t("Fibers"), make: fibersView, needs: "observe" },
    { href: "#members", title: t("Members"), make: membersView, needs: "operate" },
  ].filter(({ needs }) => PERMISSIONS.indexOf(needs) <= level);
  const current = tabs.find(({ href }) => href === tabOf(location.hash)) ?? tabs.at(0);
  const links = tabs.map((tab) =>
    h("a", { href: tab.href, "aria-current": tab === current && "page" }, tab.title),
  );
  const [own, other, otherName] =
    session.language === "zh" ? ["zh-CN", "en", "English"] : ["en", "zh-CN", "中文"];
  const account = current && [isolated(session.user), button(t("Sign out"), signOut)];
  const title = current?.title ?? t("Sign in");
  document.documentElement.lang = own;
  document.title = `${title} · Squall`;
  [notice, outage].forEach((area) => patch(area));
  pointed = null;
  view = (current?.make ?? signInView)();
  const main = h("main", { tabindex: -1, "aria-label": title }, outage, notice, view.element);
  document.body.replaceChildren(
    h(
      "header",
      {},
      h("h1", {}, "Squall"),
      h("nav", {}, links),
      button(otherName, switchLanguage, { lang: other }),
      account,
    ),
    main,
  );
  main.focus({ preventScroll: true });
  refresh();
}

signIn("default", "")
  .catch(show)
  .then(() => {
    addEventListener("hashchange", followUrl);
    document.addEventListener("visibilitychange", refresh);
  });
