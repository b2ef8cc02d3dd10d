// Runs the commands of tests/interop/reference/client.py on the reference client.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { create, type DescMessage, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { InterceptingCall, type Interceptor } from "@grpc/grpc-js";
import { type CallOptions, Client, KvError, type Lease } from "./kv.js";
import { KVService } from "./kvraft/v1/kv_pb.js";
import { RevokeResponseSchema } from "./kvraft/v1/lease_pb.js";
import { GrantedSchema } from "./kvraft/v1/lock_pb.js";
import { EventSchema, WatchRequestSchema } from "./kvraft/v1/watch_pb.js";

type Command = Record<"call" | "lease" | "copies" | "timeoutMs" | "cancelMs" | "ttlMs", number> & Record<"action" | "name" | "message", string>;

const removeRequestId: Interceptor = (options, call) =>
  new InterceptingCall(call(options), { sendMessage: (message, next) => next({ ...message, identity: undefined }) });

const { endpoints, ca, cert, key, serverName, token, withoutRequestIds } = JSON.parse(process.argv[2]!);
const client = new Client({
  endpoints,
  token,
  tls: ca && { ca: readFileSync(ca), cert: cert && readFileSync(cert), key: key && readFileSync(key), serverName },
  options: { interceptors: withoutRequestIds ? [removeRequestId] : [] },
});
const leases = new Map<number, Lease>();

async function run({ call, lease, copies, timeoutMs, cancelMs, ttlMs, action, name, message }: Command): Promise<void> {
  const canceller = new AbortController();
  if (cancelMs) setTimeout(() => canceller.abort(), cancelMs).unref();
  const options = { timeoutMs, signal: canceller.signal };
  const request = <D extends DescMessage>(schema: D) => fromBinary(schema, Buffer.from(message, "base64"));
  const respond = <D extends DescMessage>(schema: D, response: MessageInitShape<D>) =>
    console.log(JSON.stringify({ call, message: Buffer.from(toBinary(schema, create(schema, response))).toString("base64") }));
  const unary = async <Q, R>(method: (request: Q, options: CallOptions) => Promise<R>, request: Q) =>
    (await Promise.all(Array.from({ length: copies }, () => method(request, options))))[0]!;
  const { get, put, compareAndSet, update, txn } = KVService.method;
  switch (action) {
    case "Get":
      return respond(get.output, await unary(client.get, request(get.input)));
    case "Put":
      return respond(put.output, await unary(client.put, request(put.input)));
    case "CompareAndSet":
      return respond(compareAndSet.output, await unary(client.compareAndSet, request(compareAndSet.input)));
    case "Update":
      return respond(update.output, await unary(client.update, request(update.input)));
    case "Txn":
      return respond(txn.output, await unary(client.txn, request(txn.input)));
    case "Unencodable":
      return respond(update.output, await client.update({ key: Buffer.from("k"), actions: [{ kind: { case: "add", value: 2n ** 63n } }] }));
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
