// Sets of keys or lock names, as sorted lists of disjoint ranges `[start, end]`.
//
// A bound is a string with one character per byte, so that `<` compares bounds as the store compares keys.

/** The end of a range without an upper bound. It is greater than every key. */
const ENDLESS = "\u0100";

export const boundOf = (bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
export const bytesAt = (bound) => Uint8Array.from(bound, (each) => each.charCodeAt(0));

/** Return the smallest key that follows all keys with this prefix. */
export function endOf(prefix) {
  const kept = prefix.replace(/\xff+$/, "");
  return kept ? kept.slice(0, -1) + String.fromCharCode(kept.charCodeAt(kept.length - 1) + 1) : ENDLESS;
}

export const ofPrefix = (bytes) => [[boundOf(bytes), endOf(boundOf(bytes))]];
export const ofKey = (bytes) => [[boundOf(bytes), `${boundOf(bytes)}\0`]];
export const EVERYTHING = ofPrefix([]);

/** Convert a protobuf message with a `key`, a `prefix` or a `range`. */
export function ofTarget({ key, prefix, range }) {
  if (key !== undefined) return ofKey(bytesAt(atob(key)));
  if (!range) return ofPrefix(bytesAt(atob(prefix ?? "")));
  return [[atob(range.start ?? ""), range.end === undefined ? ENDLESS : atob(range.end)]];
}

/** Convert a range to the protobuf message KeyRange. */
export const keyRange = ([start, end]) => ({
  start: btoa(start),
  ...(end !== ENDLESS && { end: btoa(end) }),
});

/** Return the set that any number of ranges form together. */
export function union(ranges) {
  const merged = [];
  for (const [start, end] of [...ranges].sort(([one], [other]) => (one < other ? -1 : 1))) {
    const last = merged.at(-1);
    if (!last || last[1] < start) merged.push([start, end]);
    else if (last[1] < end) last[1] = end;
  }
  return merged;
}

export const intersection = (some, others) =>
  some
    .flatMap(([start, end]) =>
      others.map(([from, to]) => [start > from ? start : from, end < to ? end : to]),
    )
    .filter(([start, end]) => start < end);

/** Return the part of a set from the key `start` on. */
export const startingAt = (ranges, start) => intersection(ranges, [[start, ENDLESS]]);

export const covers = (ranges, wanted) =>
  wanted.every(([start, end]) => ranges.some(([from, to]) => from <= start && end <= to));

// -- kvraft's own records and locks, which the client's integrations keep under one prefix

const OWN = "kvraft/";
const NOT_OWN = [
  ["", OWN],
  [endOf(OWN), ENDLESS],
];

export const isOwn = (bytes) => boundOf(bytes.subarray(0, OWN.length)) === OWN;
export const withoutOwn = (ranges) => intersection(ranges, NOT_OWN);
/** A name that sorts after kvraft's own names, in base64. A listing that continues after it skips them. */
export const AFTER_OWN = btoa(`${OWN}\xff`);
