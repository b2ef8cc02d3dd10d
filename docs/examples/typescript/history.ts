// Makes reads and compare-and-sets for 15 s, and prints their history for `kvraft verify --model register`.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { config } from "./config.js";
import { Client, KvError } from "./kv.js";

const kv = new Client(config);
const name = `seat/${randomUUID()}`; // the model expects a key that is absent at first
const key = Buffer.from(name);
const end = performance.now() + 15_000;
let index = 0;
let processes = 0;

function log(event: object): void {
  console.log(JSON.stringify({ index: index++, time_ns: Math.round(performance.now() * 1e6), key: name, ...event }));
}

async function work(): Promise<void> {
  let process = processes++;

  async function record<T extends object>(f: string, value: object | null, call: () => Promise<T>): Promise<T | undefined> {
    log({ process, type: "invoke", f, value });
    try {
      const result = await call();
      log({ process, type: "ok", f, value: result });
      return result;
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      log({ process, type: error.outcomeUnknown ? "info" : "fail", f, error: error.message });
      if (error.outcomeUnknown) process = processes++; // the call never ends, so its process makes no other
      return undefined;
    }
  }

  while (performance.now() < end) {
    const seen = await record("get", null, async () => {
      const { entry } = await kv.get({ key });
      return { value: entry ? Buffer.from(entry.value).toString() : null };
    });
    const value = randomUUID();
    const old = seen?.value;
    await record("cas", { value, expect: old ? { value: old } : { absent: true } }, async () => {
      const expect = old ? { value: Buffer.from(old) } : { absent: true };
      return { succeeded: (await kv.compareAndSet({ key, value: Buffer.from(value), expect })).succeeded };
    });
    await sleep(20);
  }
}

await Promise.all([work(), work(), work()]);
await kv.close();
