// Converts bytes, numbers and times to text for display, URLs and JSON.

// -- Keys and values, which are bytes

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Co}\p{Cs}\p{Zl}\p{Zp}]|(?! )\p{Zs}/u;

export const bytesOf = (text) => new TextEncoder().encode(text);
export const equal = (one, other) =>
  one.length === other.length && one.every((byte, index) => byte === other[index]);
export const hex = (byte) => byte.toString(16).padStart(2, "0");

/** Decode bytes as UTF-8, or return null if they are invalid. */
export function textOf(bytes) {
  try {
    return utf8.decode(bytes);
  } catch {
    return null;
  }
}

export const fromBase64 = (text) => Uint8Array.from(atob(text ?? ""), (each) => each.charCodeAt(0));
export const toBase64 = (bytes) =>
  btoa(Array.from(bytes, (each) => String.fromCharCode(each)).join(""));

/** Percent-encode bytes for a URL query or fragment. The encoding is canonical, so results can be compared. */
export function encode(bytes) {
  const text = textOf(bytes);
  const encoded = text === null ? Array.from(bytes, encodeByte).join("") : encodeURIComponent(text);
  return encoded.replaceAll("%2F", "/");
}

const encodeByte = (byte) =>
  byte < 0x80 ? encodeURIComponent(String.fromCharCode(byte)) : `%${hex(byte).toUpperCase()}`;

/** Decode percent-encoded text to bytes. */
export function decode(text) {
  const bytes = [];
  for (const part of text.split(/(%[0-9a-f]{2})/i)) {
    if (/^%[0-9a-f]{2}$/i.test(part)) bytes.push(parseInt(part.slice(1), 16));
    else bytes.push(...bytesOf(part));
  }
  return Uint8Array.from(bytes);
}

/**
 * Split bytes into visible text and `{escape}` parts, which stand for invisible characters and leading or trailing
 * spaces.
 */
export function visible(bytes) {
  const text = textOf(bytes);
  const parts = [];
  const add = (part) => {
    if (typeof part === "string" && typeof parts.at(-1) === "string")
      parts[parts.length - 1] += part;
    else parts.push(part);
  };
  if (text === null) {
    for (const byte of bytes) {
      add(byte > 0x1f && byte < 0x7f ? String.fromCharCode(byte) : { escape: `\\x${hex(byte)}` });
    }
    return parts;
  }
  const characters = [...text];
  characters.forEach((each, index) => {
    const atEnd = index === 0 || index === characters.length - 1;
    if (each === " " && atEnd) add({ escape: "␣" });
    else add(INVISIBLE.test(each) ? { escape: escapeOf(each) } : each);
  });
  return parts;
}

function escapeOf(character) {
  const short = { "\n": "\\n", "\r": "\\r", "\t": "\\t" }[character];
  const code = character.codePointAt(0);
  return short ?? (code < 0x100 ? `\\x${hex(code)}` : `\\u{${code.toString(16)}}`);
}

/** Return bytes as one string, with invisible characters escaped. */
export const plain = (bytes) =>
  visible(bytes)
    .map((part) => part.escape ?? part)
    .join("");

// -- Numbers, sizes and times

const grouped = new Intl.NumberFormat("en");
const SIZES = ["B", "KiB", "MiB", "GiB", "TiB"];

/** Convert a protobuf JSON integer, which is a string for int64 and is omitted if zero. */
export const number = (given) => Number(given ?? 0);

export const count = (given, one, many = `${one}s`) =>
  one
    ? `${grouped.format(number(given))} ${number(given) === 1 ? one : many}`
    : grouped.format(number(given));

export function size(bytes) {
  let value = number(bytes);
  let unit = 0;
  while (value >= 1000 && unit < SIZES.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${value < 10 && unit ? value.toFixed(1) : Math.round(value)} ${SIZES[unit]}`;
}

/** Format a duration with at most two units, such as "1.5 s" or "3 min 20 s". */
export function duration(ms) {
  const seconds = Math.max(0, number(ms)) / 1000;
  if (seconds < 1) return `${Math.round(seconds * 1000)} ms`;
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  const whole = Math.floor(seconds);
  if (whole < 60) return `${whole} s`;
  if (whole < 3600) return pair(whole, 60, "min", "s");
  if (whole < 86400) return pair(Math.floor(whole / 60), 60, "h", "min");
  return pair(Math.floor(whole / 3600), 24, "d", "h");
}

const pair = (value, base, high, low) =>
  `${Math.floor(value / base)} ${high}${value % base ? ` ${value % base} ${low}` : ""}`;

/** Format a time, and include the date unless it is today. */
export const clock = (date) =>
  date.toDateString() === new Date().toDateString()
    ? date.toLocaleTimeString("en-GB")
    : date.toLocaleString("en-GB");
export const percent = (part, whole) =>
  number(whole) ? Math.round((100 * number(part)) / number(whole)) : 0;
