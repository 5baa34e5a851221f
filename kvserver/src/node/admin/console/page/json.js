// Lays out JSON. It moves only white space, so numbers, escapes and repeated names stay as stored.

/** Deeper levels are not indented further: the text would grow with the square of its depth. */
const JSON_DEPTH_MAX = 40;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;

/** Returns the text of an object or an array; null for anything else. @param {string} binary */
function toJson(binary) {
  if (!/^\s*[{[]/.test(binary)) return null;
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(toBytes(binary));
    JSON.parse(text);
    return text;
  } catch {
    return null;
  }
}

/** Returns the lines of valid JSON, each as its tokens. @param {string} text */
function jsonLines(text) {
  /** @type {string[][]} */
  const lines = [[]];
  let depth = 0;
  const breakLine = (change = 0) =>
    lines.push(["  ".repeat(Math.min((depth += change), JSON_DEPTH_MAX))]);
  for (const [token] of text.matchAll(JSON_TOKEN)) {
    if (token === "}" || token === "]") breakLine(-1);
    lines[lines.length - 1].push(token === ":" ? ": " : token.replace(/^([{[])\s+/, "$1"));
    if (token === "{" || token === "[") breakLine(1);
    if (token === ",") breakLine();
  }
  return lines;
}

/** @param {string[][]} lines */
function colouredJson(lines) {
  /** @type {(token: string, at: number, line: string[]) => Child} */
  function colour(token, at, line) {
    if (/^[\w-]/.test(token)) return h("span", { class: "json-literal" }, token);
    if (token[0] !== '"') return token;
    return h("bdi", { class: line[at + 1] === ": " ? "json-name" : "json-string" }, token);
  }
  return lines.flatMap((line) => [...line.map(colour), "\n"]);
}
