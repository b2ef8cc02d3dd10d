// Runs the commands of tests/interop/reference/client.py on the reference client.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { create, type DescMessage, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { InterceptingCall, type Interceptor } from "@grpc/grpc-js";
import { Client, KvError, type Lease } from "./kv.js";
import { KVService } from "./kvraft/v1/kv_pb.js";
import { RevokeResponseSchema } from "./kvraft/v1/lease_pb.js";
import { GrantedSchema } from "./kvraft/v1/lock_pb.js";
import { EventSchema, WatchRequestSchema } from "./kvraft/v1/watch_pb.js";

type Command = Record<"call" | "lease" | "timeoutMs" | "ttlMs", number> & Record<"action" | "name" | "message", string>;

const removeRequestId: Interceptor = (options, call) =>
  new InterceptingCall(call(options), { sendMessage: (message, next) => next({ ...message, identity: undefined }) });

const { endpoints, ca, cert, key, serverName, token, withoutRequestIds } = JSON.parse(process.argv[2]!);
const client = new Client({
  endpoints,
  token,
  tls: ca && { ca: readFileSync(ca), cert: readFileSync(cert), key: readFileSync(key), serverName },
  options: { interceptors: withoutRequestIds ? [removeRequestId] : [] },
});
const leases = new Map<number, Lease>();

async function run({ call, lease, timeoutMs, ttlMs, action, name, message }: Command): Promise<void> {
  const options = { timeoutMs };
  const request = <D extends DescMessage>(schema: D) => fromBinary(schema, Buffer.from(message, "base64"));
  const respond = <D extends DescMessage>(schema: D, response: MessageInitShape<D>) =>
    console.log(JSON.stringify({ call, message: Buffer.from(toBinary(schema, create(schema, response))).toString("base64") }));
  const { get, put, compareAndSet, update } = KVService.method;
  switch (action) {
    case "Get":
      return respond(get.output, await client.get(request(get.input), options));
    case "Put":
      return respond(put.output, await client.put(request(put.input), options));
    case "CompareAndSet":
      return respond(compareAndSet.output, await client.compareAndSet(request(compareAndSet.input), options));
    case "Update":
      return respond(update.output, await client.update(request(update.input), options));
    case "Watch":
      return client.watch(request(WatchRequestSchema), (event) => respond(EventSchema, event), options);
    case "Revoke":
      await leases.get(lease)!.revoke(options);
      return respond(RevokeResponseSchema, {});
  }
  const held = action === "Lock" ? await client.lock(name, ttlMs, options) : { ...(await client.lease(ttlMs, options)), fences: [] };
  leases.set(call, held);
  respond(GrantedSchema, { leaseId: held.id, fences: held.fences });
  await new Promise((_, reject) => held.ended.addEventListener("abort", () => reject(held.ended.reason)));
}

for await (const line of createInterface(process.stdin)) {
  const command: Command = JSON.parse(line);
  run(command).catch((error: unknown) => {
    const { reason, outcomeUnknown } = error instanceof KvError ? error : { reason: "", outcomeUnknown: false };
    console.log(JSON.stringify({ call: command.call, error: String(error), reason, unknown: outcomeUnknown }));
  });
}
await client.close();
