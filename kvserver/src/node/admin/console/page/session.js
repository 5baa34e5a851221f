// The signed-in user, its language, and its requests to the node.

const session = {
  user: "default",
  password: "",
  /** @type {"keys" | "observe" | "operate" | null} */
  right: null,
  node_id: 0,
  language: localStorage.getItem("language") ?? (navigator.language.startsWith("zh") ? "zh" : "en"),
};

/** Translates a text, and fills in {0}, {1} and so on.
 * @type {(text: string, ...values: unknown[]) => string} */
const t = (text, ...values) =>
  ((session.language === "zh" && CHINESE[text]) || text).replace(/\{(\d)\}/g, (_, at) =>
    String(values[at]),
  );

/** @type {(action: unknown, signal?: AbortSignal) => Promise<any>} */
async function call(action, signal) {
  const body = JSON.stringify({ user: session.user, password: session.password, action });
  const headers = { "Content-Type": "application/json" };
  const response = await fetch("console", { method: "POST", headers, body, signal });
  if (response.status === 401) {
    if (session.right) signOut();
    throw new Error(t("The user or the password is wrong."));
  }
  if (!response.ok) throw new Error(await response.text());
  if (action !== "backup") return response.json();
  return response.blob().catch(() => {
    throw new Error(t("The download broke off. The node's log may have the cause. Try again."));
  });
}
