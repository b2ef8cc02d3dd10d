// Finds the rows of the key list: the folders and keys under a prefix, or the keys whose names contain a text.
//
// Each function returns `{ rows, isCut }`, where a row is `{ bytes, isFolder, hasLease }`.

import { granted, may } from "./access.js";
import { ask, callRead, dataOf, readable } from "./api.js";
import { boundOf, bytesAt, endOf, keyRange, ofPrefix, startingAt } from "./ranges.js";
import { decode, fromBase64, plain, textOf } from "./text.js";
import { loadPages } from "./view.js";

export const PAGE = 100;
/** Number of keys that a search reads per request. */
const BATCH = 2000;
/** Number of keys that a search reads for each page that the user has requested. */
const SEARCHED = 100_000;

/** List `pages` pages of the folders and keys under a percent-encoded prefix. */
export function listFolder(prefix, pages, signal) {
  const wanted = ofPrefix(decode(prefix));
  return may("READ", wanted)
    ? wholeFolder(prefix, pages, signal)
    : partOfFolder(granted("READ", wanted), decode(prefix).length, pages * PAGE, signal);
}

async function wholeFolder(prefix, pages, signal) {
  const page = async (path = `/v1/kv?prefix=${prefix}&delimiter=/&limit=${PAGE}`) => {
    const answer = await readable(
      (isOwn) => ask(`${path}${isOwn ? "&serializable=true" : ""}`, { signal }),
      ({ age_ms: age }) => age,
    );
    // The link to the next page may begin with a proxy's path prefix.
    return { rows: rowsOf(answer), next: answer.next?.slice(answer.next.indexOf("/v1/kv?")) };
  };
  const { rows, next } = await loadPages(pages, page);
  return { rows, isCut: next !== undefined };
}

/** Return a page's folders and keys, sorted bytewise like the store. */
function rowsOf({ keys: entries, folders }) {
  const rows = [
    ...entries.map((entry) => ({ bytes: dataOf(entry, "key"), hasLease: Boolean(entry.lease_id) })),
    ...folders.map((folder) => ({
      bytes: dataOf(typeof folder === "string" ? { name: folder } : folder, "name"),
      isFolder: true,
    })),
  ];
  return rows.sort((one, other) => (boundOf(one.bytes) < boundOf(other.bytes) ? -1 : 1));
}

/** Read the first keys of a set. Returns their rows, and the rest of the set. */
async function firstKeys([range, ...others], limit, signal) {
  const request = { range: keyRange(range), keysOnly: true, limit };
  const { entries = [], more } = await callRead("KVService/List", request, signal);
  const rows = entries.map(({ key, leaseId }) => ({ bytes: fromBase64(key), hasLease: Boolean(leaseId) }));
  return { rows, rest: more ? startingAt([range, ...others], `${boundOf(rows.at(-1).bytes)}\0`) : others };
}

/** Group the keys of some ranges into folders, because the node lists only a prefix that is readable as a whole. */
async function partOfFolder(ranges, prefixLength, limit, signal) {
  const found = new Map();
  let left = ranges;
  while (left.length && found.size <= limit) {
    const { rows, rest } = await firstKeys(left, PAGE, signal);
    left = rest;
    for (const row of rows) {
      const key = boundOf(row.bytes);
      const folder = key.slice(0, key.indexOf("/", prefixLength) + 1);
      found.set(folder || key, folder ? { bytes: bytesAt(folder), isFolder: true } : row);
      if (folder) left = startingAt(left, endOf(folder));
    }
  }
  return { rows: [...found.values()].slice(0, limit), isCut: found.size > limit };
}

/**
 * Find the keys of a set whose names contain a text, ignoring case. The names' first `skipped` bytes count only if the
 * text has a slash, because all names share them. The result also has the number of keys that were `searched`.
 */
export async function search(ranges, skipped, text, pages, signal) {
  const wanted = text.toLowerCase();
  const matches = ({ bytes }) => {
    const rest = bytes.subarray(wanted.includes("/") ? 0 : skipped);
    return (textOf(rest) ?? plain(rest)).toLowerCase().includes(wanted);
  };
  const found = [];
  let [left, searched] = [ranges, 0];
  while (left.length && found.length <= pages * PAGE && searched < pages * SEARCHED) {
    const { rows, rest } = await firstKeys(left, BATCH, signal);
    found.push(...rows.filter(matches));
    [left, searched] = [rest, searched + rows.length];
  }
  const isCut = left.length > 0 || found.length > pages * PAGE;
  return { rows: found.slice(0, pages * PAGE), isCut, searched };
}
