// A reference client for kvraft. Copy this file beside the stubs that protoc-gen-es has generated.
//
// The client calls one node at a time, and moves to the next when that node fails, is silent or has no quorum.
// It repeats each write with the same request ID, so that the write is applied at most once.
import { randomBytes, randomInt, randomUUID } from "node:crypto";
import { lookup } from "node:dns/promises";
import { setMaxListeners } from "node:events";
import { setTimeout as delay } from "node:timers/promises";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { DescMessage, DescMethod, MessageInitShape as Init, MessageShape as Shape } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";
import { ClusterService } from "./kvraft/v1/cluster_pb.js";
import { type ErrorInfo, ErrorInfoSchema, ErrorStatusSchema } from "./kvraft/v1/error_pb.js";
import { type Fence, type Heartbeat, type Identity, IdentitySchema, type ResponseHeader } from "./kvraft/v1/kv_messages_pb.js";
import { KVService } from "./kvraft/v1/kv_pb.js";
import { LeaseService } from "./kvraft/v1/lease_pb.js";
import { type AcquireResponse, LockService } from "./kvraft/v1/lock_pb.js";
import { SessionService } from "./kvraft/v1/session_pb.js";
import { type Event, type WatchRequestSchema, WatchService } from "./kvraft/v1/watch_pb.js";

const CALL_TIMEOUT_MS = 30_000; // the default of `timeoutMs`
const ATTEMPT_TIMEOUT_MS = 1_500; // doubles after every third timeout, up to 12 s
const RETRY_PAUSE_MS = 100; // grows to 500 ms; also the shortest stay on a node
const WRITES_IN_FLIGHT = 256; // further writes wait in the client, where they cause no timeouts and retries
const HEARTBEAT_GRACE_MS = 2_000; // a stream moves if its heartbeat is this late

export interface Config {
  endpoints: string[]; // host:port of each node, or of one DNS name that lists all nodes
  tls?: { ca: Buffer; cert?: Buffer; key?: Buffer; serverName?: string }; // PEM; serverName defaults to the endpoint's host
  token?: string; // needs TLS, unless the nodes are on this machine
  options?: grpc.ClientOptions; // for example, interceptors
}

/** `timeoutMs` covers all attempts. Its default is 30 s, except that `lock` and `watch` wait without a limit. */
export type CallOptions = { signal?: AbortSignal; timeoutMs?: number };

/** A lease that is renewed in the background until it is revoked or lost. */
export interface Lease {
  readonly id: bigint;
  /** Aborts before the store can expire the lease, unless the event loop is blocked. Its `reason` says why. */
  readonly ended: AbortSignal;
  /** Ends the lease, deletes its keys and releases its lock. After an error, the lease expires instead. */
  revoke(options?: CallOptions): Promise<void>;
}

export class KvError extends Error {
  override readonly name = "KvError";

  constructor(
    message: string,
    readonly code: grpc.status,
    readonly reason = "", // one of kvraft's, such as STALE_FENCE; or CLUSTER_CHANGED, LEASE_LOST or CLOSED; or empty
    readonly details: ErrorInfo["metadata"] = {},
    readonly outcomeUnknown = false, // the write may be applied; otherwise none of its attempts ever is
  ) {
    super(message);
  }
}

type Method<I extends DescMessage, O extends DescMessage> = DescMethod & { input: I; output: O };
type Attempt<T> = (channel: grpc.Client, timeoutMs: number) => Promise<T>;
/** A node is `verified` once it has reported its cluster ID. */
type Node = { channel: Promise<grpc.Client>; since: number; verified: boolean; attempts: number };
/** `window` is held once for each write from `firstUnacked` to `last`. `finished` lists the finished writes among them. */
type Session = { id: bigint; last: bigint; firstUnacked: bigint; window: Semaphore; finished: Set<bigint> };

/**
 * Share one client within a process. A failed comparison or a false condition is a response, not an error.
 * After a retry, a large response may lack values or a transaction's results, and then has `header.replyOmitted`.
 */
export class Client {
  readonly get = this.#method(KVService.method.get);
  readonly list = this.#method(KVService.method.list);
  readonly put = this.#method(KVService.method.put);
  readonly delete = this.#method(KVService.method.delete);
  readonly compareAndSet = this.#method(KVService.method.compareAndSet);
  readonly update = this.#method(KVService.method.update);
  readonly txn = this.#method(KVService.method.txn);

  readonly #config: Config;
  readonly #credentials: grpc.ChannelCredentials;
  readonly #id = randomUUID(); // lets the node count the client's streams as one client
  readonly #life = new AbortController(); // aborts with CLOSED or CLUSTER_CHANGED
  readonly #opening = new Semaphore(1); // held while a session is opened
  #clusterId = 0n;
  #session: Session | undefined;
  #node: Node | undefined;
  #turn = randomInt(1 << 20); // selects the endpoint and its address

  /** Checks the configuration. The first call connects. */
  constructor(config: Config) {
    const { endpoints, tls, token } = (this.#config = config);
    if (endpoints.length === 0) throw new TypeError("the configuration has no endpoint");
    const remote = endpoints.map(split).find(({ host }) => !/^(localhost|::1|127(\.\d+){3})$/.test(host));
    if (token && !tls && remote) throw new TypeError(`the token would travel to ${remote.host} unencrypted; configure TLS`);
    this.#credentials = tls ? grpc.credentials.createSsl(tls.ca, tls.key, tls.cert) : grpc.credentials.createInsecure();
    setMaxListeners(0, this.#life.signal);
    this.#life.signal.addEventListener("abort", () => this.#node && this.#leave(this.#node, 0));
  }

  /** Ends all calls and watches, and the session. It stops renewing leases, but does not revoke them. */
  async close(): Promise<void> {
    const request = this.#session && { sessionId: this.#session.id }; // if the call fails, the session expires later
    if (request) await this.#call(SessionService.method.close, request, { timeoutMs: ATTEMPT_TIMEOUT_MS }).catch(() => {});
    this.#life.abort(new KvError("the client is closed", grpc.status.CANCELLED, "CLOSED"));
  }

  /** Awaits `handle` for each change, once and in order, until the signal aborts, `handle` throws or the revision is COMPACTED. */
  async watch(init: Init<typeof WatchRequestSchema>, handle: (event: Event) => unknown, options: CallOptions = {}): Promise<never> {
    const request = { ...create(WatchService.method.watch.input, init) };
    throw await this.#within(options, (signal) =>
      this.#retry(signal, async (channel) => {
        let events: Event[] = []; // a large revision arrives in parts, which a new stream would repeat
        for await (const { revision, events: part } of this.#receive(channel, WatchService.method.watch, request, signal)) {
          events = events.concat(part);
          for (const event of events.filter((each) => each.entry!.modRevision <= revision)) {
            try {
              signal.throwIfAborted();
              await handle(event);
            } catch (error) {
              return signal.aborted ? aborted(signal) : error; // is returned, so that it is never retried
            }
          }
          events = events.filter((each) => each.entry!.modRevision > revision);
          if (revision >= (request.startRevision ?? 0n)) request.startRevision = revision + 1n;
        }
        throw new KvError("the node ended the watch", grpc.status.UNAVAILABLE);
      }),
    );
  }

  /** Grants a lease. Its lifetime does not depend on `options`. A TTL of 10 s outlasts a failover. */
  async lease(ttlMs: number, { signal, timeoutMs = CALL_TIMEOUT_MS }: CallOptions = {}): Promise<Lease> {
    let sent = performance.now(); // the TTL counts from the request, not from the response
    const { leaseId } = await this.#call(LeaseService.method.grant, { ttlMs: BigInt(ttlMs) }, { signal, timeoutMs });
    const tookMs = performance.now() - sent; // an outage can delay the grant
    if (tookMs > ttlMs / 3) sent = await this.#renew(leaseId, { signal, timeoutMs: timeoutMs - tookMs });
    const life = new AbortController();
    setMaxListeners(0, life.signal);
    this.#within({ signal: life.signal }, async (signal) => {
      for (;;) {
        await sleep(sent + ttlMs / 3 - performance.now(), signal);
        const timeoutMs = sent + ttlMs * 0.99 - performance.now(); // clocks may drift by 1 %
        sent = await this.#renew(leaseId, { signal, timeoutMs });
      }
    }).catch((error: KvError) => {
      const lost = new KvError(`lease ${leaseId} is lost: ${error.message}`, grpc.status.ABORTED, "LEASE_LOST");
      life.abort(this.#life.signal.reason ?? lost);
    });
    const revoke = async (options?: CallOptions) => {
      life.abort();
      await this.#call(LeaseService.method.revoke, { leaseId }, options).catch((error: KvError) => {
        if (error.reason !== "LEASE_NOT_FOUND") throw error;
      });
    };
    return { id: leaseId, ended: life.signal, revoke };
  }

  /** Waits for an exclusive lock, which a new lease holds. Send its `fences` with every write under the lock. */
  lock(name: string, ttlMs: number, options: CallOptions = {}): Promise<Lease & { fences: Fence[] }> {
    return this.#within(options, async (signal) => {
      const lease = await this.lease(ttlMs, { signal, timeoutMs: options.timeoutMs });
      try {
        let fences; // the store drops a lock request if its client is away for too long
        while (!fences) fences = await within([signal, lease.ended], undefined, (both) => this.#acquire(name, lease.id, both));
        return { ...lease, fences };
      } catch (error) {
        lease.revoke().catch(() => {});
        throw error;
      }
    });
  }

  /** Makes one lock request, and returns no fences if the store has dropped that request. */
  async #acquire(name: string, leaseId: bigint, signal: AbortSignal): Promise<Fence[] | undefined> {
    const key = randomBytes(16);
    const request = { key, owner: key, names: [Buffer.from(name)], carrier: { case: "leaseId", value: leaseId } as const };
    const standing = await this.#retry<AcquireResponse["standing"]>(signal, async (channel) => {
      for await (const { standing } of this.#receive(channel, LockService.method.acquire, request, signal)) {
        if (standing.case !== "queued") return standing;
      }
      throw new KvError("the node ended the wait for the lock", grpc.status.UNAVAILABLE);
    });
    if (standing.case !== "granted") return undefined;
    return (await this.#call(LockService.method.confirm, { key }, { signal })).held ? standing.value.fences : undefined;
  }

  /** Returns when the successful keepalive was sent. A lasting stream would stay on a frozen node. */
  #renew(leaseId: bigint, options: CallOptions): Promise<number> {
    return this.#within(options, (signal) =>
      this.#retry(signal, async (channel, timeoutMs) => {
        const sent = performance.now();
        const { ttlMs } = await this.#invoke(channel, LeaseService.method.keepAlive, { leaseId }, signal, timeoutMs);
        if (ttlMs === 0n) throw new KvError("the lease has expired or was revoked", grpc.status.NOT_FOUND, "LEASE_NOT_FOUND");
        return sent;
      }),
    );
  }

  #method<I extends DescMessage, O extends DescMessage>(method: Method<I, O>) {
    return (request: Init<I>, options?: CallOptions) => this.#call(method, request, options);
  }

  /** Sends a request with retries. A write gets the next request ID, and its outcome is tracked across all attempts. */
  #call<I extends DescMessage, O extends DescMessage>(method: Method<I, O>, init: Init<I>, options: CallOptions = {}) {
    return this.#within({ ...options, timeoutMs: options.timeoutMs ?? CALL_TIMEOUT_MS }, async (signal) => {
      // The copy is deep, because each attempt must send the same request, whatever the caller does meanwhile.
      const schema: I = method.input;
      const request = fromBinary(schema, toBinary(schema, create(schema, init))) as Shape<I> & { identity?: Identity };
      const send: Attempt<Shape<O>> = (channel, timeoutMs) => this.#invoke(channel, method, request, signal, timeoutMs);
      if (!schema.field["identity"]) return this.#retry(signal, send); // only writes have a request ID
      if (request.identity) throw new TypeError("the request has an identity; omit it, because the client sets one");
      for (;;) {
        const session = await this.#begin(signal);
        const sequence = ++session.last;
        const value = { sessionId: session.id, sequence, firstUnacked: session.firstUnacked };
        request.identity = create(IdentitySchema, { kind: { case: "session", value } });
        let unknown = false;
        try {
          return await this.#retry(signal, (channel, timeoutMs) =>
            send(channel, timeoutMs).catch((error: KvError) => {
              // NOT_APPLIED describes one attempt, but a replayed error is the stored result of all attempts.
              unknown ||= error.details["outcome"] !== "NOT_APPLIED" && error.reason !== "SESSION_EXPIRED";
              unknown &&= !error.details["replayed"];
              throw error;
            }),
          );
        } catch (error) {
          const { message, code, reason, details } = error as KvError;
          if (reason === "SESSION_EXPIRED" && this.#session === session) this.#session = undefined;
          if (unknown) throw new KvError(`the write may have been applied: ${message}`, code, reason, details, true);
          if (reason !== "SESSION_EXPIRED") throw error; // otherwise a new session can repeat the write
        } finally {
          // The store may now discard the result. It then rejects delayed attempts of this write.
          for (session.finished.add(sequence); session.finished.delete(session.firstUnacked); session.firstUnacked++) {
            session.window.release();
          }
        }
      }
    });
  }

  /** Opens a session if necessary, and waits for room in its window. */
  async #begin(signal: AbortSignal): Promise<Session> {
    await this.#opening.acquire(signal);
    try {
      if (!this.#session) {
        const { sessionId, window } = await this.#call(SessionService.method.open, {}, { signal, timeoutMs: Infinity });
        const room = new Semaphore(Math.min(window, WRITES_IN_FLIGHT));
        this.#session = { id: sessionId, last: 0n, firstUnacked: 1n, window: room, finished: new Set() };
      }
      const session = this.#session;
      await session.window.acquire(signal);
      return session;
    } finally {
      this.#opening.release();
    }
  }

  /** Repeats an attempt until it succeeds, its error is final, or the signal aborts. */
  async #retry<T>(signal: AbortSignal, attempt: Attempt<T>): Promise<T> {
    let last: KvError | undefined;
    for (let failures = 0, timeouts = 0; !signal.aborted; failures++) {
      const node = (this.#node ??= { channel: this.#connect(), since: performance.now(), verified: false, attempts: 0 });
      const began = performance.now();
      const timeoutMs = ATTEMPT_TIMEOUT_MS << Math.min(timeouts / 3, 3);
      node.attempts++;
      try {
        const channel = await (node.verified ? node.channel : within([signal], timeoutMs, (both) => unless(both, node.channel)));
        // A write is sent only to a node that has responded.
        if (!node.verified || channel.getChannel().getConnectivityState(false) !== grpc.connectivityState.READY) {
          node.verified = false;
          await this.#invoke(channel, ClusterService.method.status, {}, signal, timeoutMs);
          node.verified = true;
        }
        if (!signal.aborted) return await attempt(channel, timeoutMs);
      } catch (error) {
        if (!isTransient(error)) throw error;
        if (performance.now() - began > CALL_TIMEOUT_MS) failures = timeouts = 0; // a stream has worked for a long time
        if ((signal.aborted ? aborted(signal) : error).code === grpc.status.DEADLINE_EXCEEDED) {
          timeouts++;
          this.#leave(node, ATTEMPT_TIMEOUT_MS);
        } else if (!signal.aborted) {
          last = error;
          if (error.reason !== "OVERLOAD") this.#leave(node, RETRY_PAUSE_MS);
        }
      } finally {
        node.attempts--;
        this.#closeIfUnused(node);
      }
      await sleep(RETRY_PAUSE_MS / 2 + randomInt(RETRY_PAUSE_MS << Math.min(failures, 2)), signal);
    }
    throw aborted(signal, last);
  }

  async #connect(): Promise<grpc.Client> {
    const { endpoints, tls, options } = this.#config;
    const turn = ++this.#turn;
    const endpoint = endpoints[turn % endpoints.length]!;
    const { host, port } = split(endpoint);
    const found = await lookup(host, { all: true }).catch((error: Error) => {
      throw new KvError(error.message, grpc.status.UNAVAILABLE);
    });
    const targets = found.map(({ address, family }) => (family === 6 ? `ipv6:[${address}]:${port}` : `ipv4:${address}:${port}`));
    // There is no retryPolicy, which would repeat writes unseen.
    return new grpc.Client(targets.sort()[Math.floor(turn / endpoints.length) % targets.length]!, this.#credentials, {
      "grpc.default_authority": endpoint,
      ...(tls && { "grpc.ssl_target_name_override": tls.serverName ?? host }),
      "grpc.use_local_subchannel_pool": 1, // behind a load balancer, only a new connection reaches another node
      "grpc.enable_http_proxy": 0,
      ...options,
    });
  }

  /** Makes the next attempt use another node, unless the client has moved already, or has only just arrived. */
  #leave(node: Node, shortestStayMs: number): void {
    if (this.#node === node && performance.now() - node.since >= shortestStayMs) this.#node = undefined;
    this.#closeIfUnused(node);
  }

  #closeIfUnused(node: Node): void {
    if (this.#node !== node && node.attempts === 0) node.channel.then((channel) => channel.close()).catch(() => {});
  }

  async #invoke<I extends DescMessage, O extends DescMessage>(
    channel: grpc.Client, method: Method<I, O>, request: Init<I>, signal: AbortSignal, timeoutMs: number,
  ): Promise<Shape<O>> {
    let cancel!: () => void;
    const response = await new Promise<Shape<O>>((resolve, reject) => {
      const call = channel.makeUnaryRequest(...wire(method), request, this.#metadata(), { deadline: Date.now() + timeoutMs },
        (error, response) => (error ? reject(translate(error)) : resolve(response!)));
      signal.addEventListener("abort", (cancel = () => call.cancel()));
    }).finally(() => signal.removeEventListener("abort", cancel));
    return this.#checked(response);
  }

  /** Yields a stream's responses. A frozen node breaks no stream, so a missing heartbeat ends it. */
  async *#receive<I extends DescMessage, O extends DescMessage>(
    channel: grpc.Client, method: Method<I, O>, request: Init<I>, signal: AbortSignal,
  ): AsyncGenerator<Shape<O>> {
    const metadata = this.#metadata();
    metadata.set("kvraft-heartbeats", this.#id);
    const stream = channel.makeServerStreamRequest(...wire(method), request, metadata).on("error", () => {});
    const cancel = () => stream.cancel();
    let intervalMs = 1_000;
    let silence = setTimeout(cancel, intervalMs + HEARTBEAT_GRACE_MS);
    signal.addEventListener("abort", cancel);
    try {
      for await (const response of stream as AsyncIterable<Shape<O> & { heartbeat?: Heartbeat }>) {
        clearTimeout(silence);
        if (response.heartbeat) intervalMs = Number(response.heartbeat.intervalMs);
        else yield this.#checked(response);
        silence = setTimeout(cancel, intervalMs + HEARTBEAT_GRACE_MS);
      }
    } catch (error) {
      throw error instanceof KvError ? error : translate(error as grpc.ServiceError);
    } finally {
      clearTimeout(silence);
      signal.removeEventListener("abort", cancel);
      cancel();
    }
  }

  #metadata(): grpc.Metadata {
    const metadata = new grpc.Metadata();
    if (this.#config.token) metadata.set("authorization", `Bearer ${this.#config.token}`);
    return metadata;
  }

  /** Stops the client if a response comes from another cluster than the first. The ID 0 means unknown. */
  #checked<R>(response: R): R {
    const id = (response as { header?: ResponseHeader }).header?.clusterId ?? 0n;
    this.#clusterId ||= id;
    if (id === 0n || id === this.#clusterId) return response;
    const message = `the cluster ID changed from ${this.#clusterId.toString(16)} to ${id.toString(16)}: ` +
      "the cluster was recreated or restored; discard its revisions, and create a new client";
    this.#life.abort(new KvError(message, grpc.status.FAILED_PRECONDITION, "CLUSTER_CHANGED"));
    throw this.#life.signal.reason;
  }

  #within<T>({ signal, timeoutMs }: CallOptions, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    return within(signal ? [this.#life.signal, signal] : [this.#life.signal], timeoutMs, work);
  }
}

class Semaphore {
  readonly #waiters = new Set<() => void>();

  constructor(private free: number) {}

  async acquire(signal: AbortSignal): Promise<void> {
    if (signal.aborted) throw aborted(signal);
    if (this.free > 0) return void this.free--;
    return new Promise((resolve, reject) => {
      this.#waiters.add(resolve);
      signal.addEventListener("abort", () => this.#waiters.delete(resolve) && reject(aborted(signal)));
    });
  }

  release(): void {
    const [first] = this.#waiters;
    if (first && this.#waiters.delete(first)) first();
    else this.free++;
  }
}

/** Runs work with a signal that aborts with any of `signals`, or after the timeout. */
async function within<T>(signals: AbortSignal[], timeoutMs: number | undefined, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
  const controller = new AbortController();
  const follow = () => signals.forEach((each) => each.aborted && controller.abort(each.reason));
  const expire = () => controller.abort(new KvError("the call timed out", grpc.status.DEADLINE_EXCEEDED));
  const timer = timeoutMs === undefined || timeoutMs >= 2 ** 31 ? undefined : setTimeout(expire, Math.max(timeoutMs, 0));
  signals.forEach((each) => each.addEventListener("abort", follow));
  follow();
  try {
    return await work(controller.signal);
  } finally {
    clearTimeout(timer);
    signals.forEach((each) => each.removeEventListener("abort", follow));
  }
}

/** Returns the error of a call whose signal has aborted. */
function aborted({ reason }: AbortSignal, last?: KvError): KvError {
  const code = reason?.name === "TimeoutError" ? grpc.status.DEADLINE_EXCEEDED : grpc.status.CANCELLED;
  const why = reason instanceof KvError ? reason : new KvError(String(reason), code);
  return last ? new KvError(`${why.message}; last error: ${last.message}`, why.code, why.reason || last.reason) : why;
}

function unless<T>(signal: AbortSignal, promise: Promise<T>): Promise<T> {
  return Promise.race([promise, new Promise<never>((_, reject) => signal.addEventListener("abort", () => reject(aborted(signal))))]);
}

function sleep(ms: number, signal: AbortSignal): Promise<void> {
  return delay(Math.max(ms, 0), undefined, { signal }).catch(() => {});
}

function isTransient(error: unknown): error is KvError {
  if (!(error instanceof KvError)) return false;
  const { UNAVAILABLE, DEADLINE_EXCEEDED, CANCELLED, INTERNAL } = grpc.status;
  const wasInterrupted = !error.reason && [CANCELLED, INTERNAL].includes(error.code); // a stream was silent, or was reset
  return [UNAVAILABLE, DEADLINE_EXCEEDED].includes(error.code) || error.reason === "OVERLOAD" || wasInterrupted;
}

function translate(error: grpc.ServiceError): KvError {
  const [status] = error.metadata.get("grpc-status-details-bin");
  const [detail] = status instanceof Buffer ? fromBinary(ErrorStatusSchema, status).details : [];
  const info = detail && fromBinary(ErrorInfoSchema, detail.value);
  return new KvError(error.message, error.code, info?.reason, info?.metadata);
}

/** Returns a method's path, serializer and deserializer. */
function wire<I extends DescMessage, O extends DescMessage>({ parent, name, input, output }: Method<I, O>) {
  const encode = (request: Init<I>) => Buffer.from(toBinary<I>(input, create<I>(input, request)));
  return [`/${parent.typeName}/${name}`, encode, (bytes: Buffer) => fromBinary<O>(output, bytes)] as const;
}

function split(endpoint: string): { host: string; port: string } {
  const [, ipv6, name, port] = /^(?:\[(.+)\]|([^:/\s]+)):(\d+)$/.exec(endpoint) ?? [];
  if (!port) throw new TypeError(`the endpoint "${endpoint}" must have the form host:port`);
  return { host: ipv6 ?? name!, port };
}
