// Converts between bytes and text. A "binary" is a string with one character for each byte.

const encoder = new TextEncoder();
const decoder = new TextDecoder();

/** @param {string} text */
const toBinary = (text) =>
  Array.from(encoder.encode(text), (byte) => String.fromCharCode(byte)).join("");

/** @param {string} binary */
const toBytes = (binary) => Uint8Array.from(binary, (byte) => byte.charCodeAt(0));

/** Returns null for bytes that a text field would change. @param {string} binary */
function toText(binary) {
  const text = decoder.decode(toBytes(binary));
  return toBinary(text) === binary && !/[^\P{Cc}\t\n]/u.test(text) ? text : null;
}

/** One character of UTF-8 beyond ASCII, or a byte that is not plain text. */
const SPECIAL =
  /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^\t\n -[\]-~]/g;

/** @param {string} binary */
const toEscapes = (binary) =>
  binary.replace(/[^]/g, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);

/** Writes as \xNN only what is not text, and then backslashes too. @param {string} binary */
const readable = (binary) =>
  toText(binary) ??
  binary.replace(SPECIAL, (part) => (part.length > 1 && toText(part)) || toEscapes(part));

/** @type {Record<string, string>} */
const SHORT_ESCAPES = { '"': '\\"', "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/** Quotes as redis-cli does, but keeps text readable. @param {string} binary */
function quoted(binary) {
  /** @param {string} part */
  const escape = (part) =>
    SHORT_ESCAPES[part] ?? ((part.length > 1 && toText(part)) || toEscapes(part));
  return `"${binary.replace(new RegExp(`${SPECIAL.source}|["\\n\\t]`, "g"), escape)}"`;
}

/** Moves an offset back to the start of its character.
 * @type {(binary: string, at: number) => number} */
function characterStart(binary, at) {
  const isStart = (back = 0) => back <= at && !/[\x80-\xbf]/.test(binary[at - back] ?? "");
  return at - ([0, 1, 2, 3].find(isStart) ?? 0);
}

/** Returns lines of 16 bytes. @type {(binary: string, offset: number) => string} */
const hexDump = (binary, offset) =>
  (binary.match(/[^]{1,16}/g) ?? [])
    .map((line, at) =>
      [
        (offset + 16 * at).toString(16).padStart(8, "0"),
        toEscapes(line).replaceAll("\\x", " ").padEnd(48),
        ` ${line.replace(/[^ -~]/g, ".")}`,
      ].join(" "),
    )
    .join("\n");

/** @param {string} binary */
const toUrlPart = (binary) =>
  binary.replace(/[^\w.:*~-]/g, (byte) => `%${toEscapes(byte).slice(2).toUpperCase()}`);

/** @param {string} part */
const fromUrlPart = (part) =>
  toBinary(part).replace(/%([\da-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));

/** Returns a pattern that matches only this text. @param {string} binary */
const toPattern = (binary) => binary.replace(/[*?[\]\\]/g, "\\$&");

/** Asks for a binary under each label, and returns null if the user cancels.
 * @type {(question: string, labels: string[], old?: string[]) => Promise<string[] | null>} */
async function askFor(question, labels, old = labels.map(() => "")) {
  const inputs = old.map((binary) =>
    h(
      "textarea",
      { rows: binary.length > 80 ? 12 : 2, dir: "auto", spellcheck: "false" },
      readable(binary),
    ),
  );
  const isEscaped = old.map((binary) => toText(binary) === null);
  const fields = labels.map((label, at) =>
    field(isEscaped[at] ? t("{0}, with bytes as {1}", label, "\\xNN") : label, inputs[at]),
  );
  if (!(await ask(question, fields))) return null;
  return inputs.map(({ value }, at) =>
    toBinary(value).replace(/\\x([\da-f]{2})/gi, (all, hex) =>
      isEscaped[at] ? String.fromCharCode(parseInt(hex, 16)) : all,
    ),
  );
}
