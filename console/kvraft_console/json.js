// JSON as text. Numbers and strings are kept verbatim, because parsing would round large integers.

const TOKEN = /"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s"[\]{},:]+/g;

const tokensOf = (text) => text.match(TOKEN) ?? [];
const depthChange = (token) => ({ "[": 1, "{": 1, "]": -1, "}": -1 })[token[0]] ?? 0;

/** Return why a text is not valid JSON, or null if it is valid. */
export function jsonError(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return error.message;
  }
}

/** Return whether a text begins like a JSON object or array, and not like the section of an INI file. */
export const looksLikeJson = (text) => /^\s*(\{|\[\s*["{[\d])/.test(text);

/** Indent a JSON object or array. Returns null for any other text. */
export function indented(text) {
  if (!/^\s*[[{]/.test(text) || jsonError(text)) return null;
  const parts = [];
  let depth = 0;
  let opened = false;
  const line = () => parts.push("\n", "  ".repeat(depth));
  for (const token of tokensOf(text)) {
    const closes = depthChange(token) < 0;
    if (closes) depth -= 1;
    if (opened !== closes) line();
    parts.push(token === ":" ? ": " : token);
    if (token === ",") line();
    opened = depthChange(token) > 0;
    if (opened) depth += 1;
  }
  return parts.join("");
}

/** Write valid JSON on one line, with `gap` after each comma and colon. */
export const oneLine = (text, gap) =>
  tokensOf(text)
    .map((token) => (token === "," || token === ":" ? token + gap : token))
    .join("");

/** Split a valid JSON object into a map from each member's name to its value as JSON. */
export function membersOf(text) {
  const members = [[]];
  let depth = 0;
  for (const token of tokensOf(text).slice(1, -1)) {
    depth += depthChange(token);
    if (token === "," && depth === 0) members.push([]);
    else members.at(-1).push(token);
  }
  const named = members.filter((tokens) => tokens.length);
  return new Map(named.map(([name, , ...value]) => [JSON.parse(name), value.join("")]));
}

/** Join the result of `membersOf` into a JSON object. */
export const objectOf = (members) =>
  `{${[...members].map(([name, value]) => `${JSON.stringify(name)}: ${value}`).join(", ")}}`;
