// Books a seat, charges a balance, writes under a lock, and then prints these changes from a watch.
import { randomUUID } from "node:crypto";
import { config } from "./config.js";
import { Client, KvError } from "./kv.js";
import { Operator, Target } from "./kvraft/v1/kv_messages_pb.js";

const kv = new Client(config);
const bytes = (text: string) => Buffer.from(text);
const text = (bytes: Uint8Array) => Buffer.from(bytes).toString();

/** Gives an unsold seat to a customer. */
async function book(seat: string, customer: string): Promise<boolean> {
  return (await kv.compareAndSet({ key: bytes(seat), value: bytes(customer), expect: { absent: true } })).succeeded;
}

/** Subtracts an amount if the balance covers it. */
async function withdraw(account: string, amount: bigint): Promise<boolean> {
  const key = bytes(account);
  const operands = [{ value: { case: "integer", value: amount } } as const];
  const covered = { key, target: Target.NUMBER, operator: Operator.GREATER_OR_EQUAL, operands };
  try {
    const { unmet } = await kv.update({
      key,
      actions: [{ kind: { case: "add", value: -amount } }],
      condition: { kind: { case: "clause", value: covered } },
    });
    return !unmet;
  } catch (error) {
    if (error instanceof KvError && error.outcomeUnknown) console.error(`check ${account} before you withdraw again`);
    throw error;
  }
}

try {
  const show = `shows/${randomUUID()}/`;
  const opened = await kv.put({ key: bytes(show + "balance"), value: bytes("100") });
  console.log("booked:", await book(show + "14C", "alice"), await book(show + "14C", "bob"));
  console.log("paid:", await withdraw(show + "balance", 75n), await withdraw(show + "balance", 75n));

  const lock = await kv.lock(show + "report", 10_000);
  await kv.put({ key: bytes(show + "report"), value: bytes("done"), fences: lock.fences }, { signal: lock.ended });
  await lock.revoke();

  const finished = new AbortController();
  const watching = kv.watch(
    { target: { case: "prefix", value: bytes(show) }, startRevision: opened.header!.revision + 1n },
    ({ entry }) => {
      const name = text(entry!.key).slice(show.length);
      console.log(`changed: ${name}=${text(entry!.value)}`);
      if (name === "report") finished.abort();
    },
    { signal: finished.signal },
  );
  await watching.catch((error: unknown) => {
    if (!finished.signal.aborted) throw error;
  });
} finally {
  await kv.close();
}
