// A reference client for kvraft. Copy this file beside the stubs that protoc-gen-es has generated.
//
// The client calls one node at a time, and moves to the next when that node fails, freezes or has no quorum.
// It repeats each write with the same request ID, so that the write is applied at most once.
import { randomBytes, randomInt, randomUUID } from "node:crypto";
import { lookup } from "node:dns/promises";
import { setMaxListeners } from "node:events";
import { isIP } from "node:net";
import { hostname } from "node:os";
import { setTimeout as delay } from "node:timers/promises";
import { checkServerIdentity } from "node:tls";
import { create, fromBinary, isMessage, toBinary } from "@bufbuild/protobuf";
import type { DescMessage, DescMethod, MessageInitShape as Init, MessageShape as Shape } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";
import { ClusterService } from "./kvraft/v1/cluster_pb.js";
import { type ErrorInfo, ErrorInfoSchema, ErrorStatusSchema } from "./kvraft/v1/error_pb.js";
import { Consistency, EntrySchema, IdentitySchema } from "./kvraft/v1/kv_messages_pb.js";
import type { Entry, Fence, Heartbeat, Identity, ResponseHeader, TxnRequest, TxnResponse } from "./kvraft/v1/kv_messages_pb.js";
import { KVService } from "./kvraft/v1/kv_pb.js";
import { LeaseService } from "./kvraft/v1/lease_pb.js";
import { type AcquireResponse, LockService } from "./kvraft/v1/lock_pb.js";
import { SessionService } from "./kvraft/v1/session_pb.js";
import { type Event, type WatchRequestSchema, WatchService } from "./kvraft/v1/watch_pb.js";

const CALL_TIMEOUT_MS = 30_000; // the default of `timeoutMs`
const KEY_TIMEOUT_MS = 300_000; // limits a write with an idempotency key, which the store forgets after ten minutes
const SILENCE_MS = 1_500; // the client checks a node that has been silent for this long
const PING_MS = 10_000; // the interval and timeout of pings, which find a broken connection to a working node
const RETRY_PAUSE_MS = 100; // grows to 500 ms; also the shortest stay on a node
const IN_FLIGHT = 256; // limits the session's writes, and the other calls; further calls wait in the client

type Optional<T> = { [K in keyof T]?: T[K] | undefined };

export interface Config {
  endpoints: string[]; // host:port of each node, or of one DNS name that lists all nodes
  /** The files are PEM. `serverName` defaults to the endpoint's host. */
  tls?: ({ ca: Buffer } & Optional<{ cert: Buffer; key: Buffer; serverName: string }>) | undefined;
  token?: string | undefined; // needs TLS, unless the nodes are on this machine
  options?: grpc.ClientOptions | undefined; // for example, interceptors
}

/** `timeoutMs` covers all attempts. Its default is 30 s, except that `lock` and `watch` wait without a limit. */
export type CallOptions = Optional<{ signal: AbortSignal; timeoutMs: number }>;

/** A lease that is renewed in the background until it is revoked or lost. */
export interface Lease {
  readonly id: bigint;
  /**
   * Aborts before the store can expire the lease, unless the event loop is blocked. For a lock, it also aborts at the next
   * renewal after another client has released the lock. Its `reason` says why.
   */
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
/** A lane has its own connection. `turn` selects the endpoint and its address. */
type Lane = { node: Node | undefined; turn: number };
type Node = {
  lane: Lane;
  turn: number;
  channel: Promise<grpc.Client>;
  since: number;
  heard: number; // the time of the last message
  names: Set<string>; // if several nodes have responded, a response says nothing about other calls
  verified: boolean; // the node has reported its cluster ID
  probing: boolean;
  attempts: Set<AbortController>;
};
/** `strikes` counts the earlier attempts that were interrupted. */
type Attempt = { node: Node; channel: grpc.Client; signal: AbortSignal; giveUp(): void; strikes: number };
/** `window` is held once for each write from `firstUnacked` to `last`. `finished` lists the finished writes among them. */
type Session = { id: bigint; last: bigint; firstUnacked: bigint; window: Semaphore; finished: Set<bigint> };

/**
 * Share one client within a process. A failed comparison or a false condition is a response, not an error.
 *
 * To repeat a write safely after a restart of the program, set its `identity` to an idempotency key.
 * An error then describes only this call: an earlier call with the same key may have been applied.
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
  readonly #id = randomUUID(); // lets the node count the client's streams as one client
  readonly #life = new AbortController(); // aborts with CLOSED or CLUSTER_CHANGED
  readonly #opening = new Semaphore(1); // held while a session is opened
  readonly #room = new Semaphore(IN_FLIGHT); // held by each read, and by each write with an idempotency key
  readonly #data: Lane = { node: undefined, turn: randomInt(1 << 20) };
  readonly #control: Lane = { ...this.#data }; // for leases and locks, which must never wait behind large values
  #clusterId = 0n;
  #session: Session | undefined;

  /** Checks the configuration. The first call connects. */
  constructor(config: Config) {
    const { endpoints, tls, token } = (this.#config = config);
    if (endpoints.length === 0) throw new TypeError("the configuration has no endpoint");
    const remote = endpoints.map(split).find(({ host }) => !/^(localhost|::1|127(\.\d+){3})$/.test(host));
    if (token && !tls && remote) throw new TypeError(`the token would travel to ${remote.host} unencrypted; configure TLS`);
    if (token && /[^!-~]/.test(token)) throw new TypeError("the token has a space, a line break or another invalid character");
    if (tls) grpc.credentials.createSsl(tls.ca, tls.key, tls.cert); // throws if the files are unusable
    onAbort(this.#life.signal, () => [this.#data, this.#control].forEach(({ node }) => node && this.#leave(node, 0)));
  }

  /** Ends all calls and watches, and the session. It stops renewing leases, but does not revoke them. */
  async close(): Promise<void> {
    const request = this.#session && { sessionId: this.#session.id }; // if the call fails, the session expires later
    if (request) await this.#call(SessionService.method.close, request, { timeoutMs: SILENCE_MS }).catch(() => {});
    this.#life.abort(new KvError("the client is closed", grpc.status.CANCELLED, "CLOSED"));
  }

  /** Awaits `handle` for each change, once and in order, until the signal aborts, `handle` throws or the revision is COMPACTED. */
  async watch(init: Init<typeof WatchRequestSchema>, handle: (event: Event) => unknown, options: CallOptions = {}): Promise<never> {
    const request = { ...create(WatchService.method.watch.input, init) };
    throw await this.#within(options, (signal) =>
      this.#retry(signal, this.#data, async (attempt) => {
        let events: Event[] = []; // a large revision arrives in parts, which a new stream would repeat
        for await (const { revision, events: part } of this.#receive(attempt, WatchService.method.watch, request)) {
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
  lease(ttlMs: number, options: CallOptions = {}): Promise<Lease> {
    return this.#lease(ttlMs, [], options);
  }

  /** Each renewal checks the first of `fences`, which the caller may add later. */
  async #lease(ttlMs: number, fences: Fence[], { signal, timeoutMs = CALL_TIMEOUT_MS }: CallOptions): Promise<Lease> {
    let sent = performance.now(); // the TTL counts from the request, not from the response
    const { leaseId } = await this.#call(LeaseService.method.grant, { ttlMs: BigInt(ttlMs) }, { signal, timeoutMs });
    const tookMs = performance.now() - sent; // an outage can delay the grant
    if (tookMs > ttlMs / 3) sent = await this.#renew(leaseId, fences[0], { signal, timeoutMs: timeoutMs - tookMs });
    const life = new AbortController();
    setMaxListeners(0, life.signal);
    this.#within({ signal: life.signal }, async (signal) => {
      for (;;) {
        await sleep(sent + ttlMs / 3 - performance.now(), signal);
        const timeoutMs = sent + ttlMs * 0.99 - performance.now(); // clocks may drift by 1 %
        sent = await this.#renew(leaseId, fences[0], { signal, timeoutMs });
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
      const held: Fence[] = [];
      const lease = await this.#lease(ttlMs, held, { signal, timeoutMs: options.timeoutMs });
      try {
        let fences; // the store drops a lock request if its client is away for too long
        while (!fences) fences = await within([signal, lease.ended], undefined, (both) => this.#acquire(name, lease.id, both));
        held.push(...fences);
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
    const owner = Buffer.from(`${hostname().slice(0, 40)}/${process.pid}/${key.toString("hex", 0, 7)}`); // `kvraft locks` shows it
    const request = { key, owner, names: [Buffer.from(name)], carrier: { case: "leaseId", value: leaseId } as const, willConfirm: true };
    const standing = await this.#retry<AcquireResponse["standing"]>(signal, this.#control, async (attempt) => {
      for await (const { standing } of this.#receive(attempt, LockService.method.acquire, request)) {
        if (standing.case !== "queued") return standing;
      }
      throw new KvError("the node ended the wait for the lock", grpc.status.UNAVAILABLE);
    });
    if (standing.case !== "granted") return undefined;
    return (await this.#call(LockService.method.confirm, { key }, { signal })).held ? standing.value.fences : undefined;
  }

  /** Returns when the successful keepalive was sent. It also checks the fence, because a lease can outlive its lock. */
  #renew(leaseId: bigint, fence: Fence | undefined, options: CallOptions): Promise<number> {
    return this.#within(options, async (signal) => {
      const sent = await this.#retry(signal, this.#control, async (attempt) => {
        const sent = performance.now();
        const { ttlMs } = await this.#invoke(attempt, LeaseService.method.keepAlive, { leaseId });
        if (ttlMs === 0n) throw new KvError("the lease has expired or was revoked", grpc.status.NOT_FOUND, "LEASE_NOT_FOUND");
        return sent;
      });
      if (!fence || (await this.#call(LockService.method.checkFence, { fence }, { signal, timeoutMs: Infinity })).held) return sent;
      throw new KvError("its lock was released", grpc.status.FAILED_PRECONDITION, "STALE_FENCE");
    });
  }

  #method<I extends DescMessage, O extends DescMessage>(method: Method<I, O>) {
    return (request: Init<I>, options?: CallOptions) => this.#call(method, request, options);
  }

  /** Sends a request with retries. */
  #call<I extends DescMessage, O extends DescMessage>(method: Method<I, O>, init: Init<I>, options: CallOptions = {}): Promise<Shape<O>> {
    const timeoutMs = options.timeoutMs ?? CALL_TIMEOUT_MS;
    const end = performance.now() + timeoutMs;
    return this.#within({ ...options, timeoutMs }, async (signal) => {
      // The copy is deep, because each attempt must send the same request, whatever the caller does meanwhile.
      const schema: I = method.input;
      const request = fromBinary(schema, toBinary(schema, create(schema, init))) as Shape<I> & { identity?: Identity };
      const lane = method.parent === LeaseService || method.parent === LockService ? this.#control : this.#data;
      const send = (attempt: Attempt) => this.#invoke(attempt, method, request, end - performance.now());
      if (!schema.field["identity"]) { // only writes have a request ID
        const read = () => this.#retry(signal, lane, send);
        return method.parent === KVService ? this.#room.hold(signal, read) : read();
      }
      const write = (signal: AbortSignal) => this.#write(signal, lane, send);
      const given = request.identity?.kind;
      if (given && (given.case !== "idempotencyKey" || given.value.length === 0)) {
        throw new TypeError("the request's identity has no idempotency key; set one, or omit the identity");
      }
      const response = await (given
        ? within([signal], KEY_TIMEOUT_MS, (signal) => this.#room.hold(signal, () => write(signal)))
        : this.#inSession(signal, request, write));
      if (hasLostEntries(request, response)) throw incomplete("was too large to store for a retry; read its keys");
      await this.#restoreValues(request, response, signal);
      return response;
    });
  }

  /** Repeats a write, and tracks its outcome across all attempts. */
  async #write<T>(signal: AbortSignal, lane: Lane, send: (attempt: Attempt) => Promise<T>): Promise<T> {
    let unknown = false;
    return this.#retry(signal, lane, (attempt) =>
      send(attempt).catch((error: KvError) => {
        // NOT_APPLIED describes one attempt, but a replayed error is the stored result of all attempts.
        unknown ||= error.details["outcome"] !== "NOT_APPLIED" && error.reason !== "SESSION_EXPIRED";
        unknown &&= !error.details["replayed"];
        throw error;
      }),
    ).catch((error: KvError) => {
      throw unknown ? new KvError(`the write may have been applied: ${error.message}`, error.code, error.reason, error.details, true) : error;
    });
  }

  /** Gives a request the session's next request ID, and writes it. */
  async #inSession<T>(signal: AbortSignal, request: { identity?: Identity }, write: (signal: AbortSignal) => Promise<T>): Promise<T> {
    for (;;) {
      const session = await this.#opening.hold(signal, () => this.#begin(signal));
      const sequence = ++session.last;
      const value = { sessionId: session.id, sequence, firstUnacked: session.firstUnacked };
      request.identity = create(IdentitySchema, { kind: { case: "session", value } });
      try {
        return await write(signal);
      } catch (error) {
        const { reason, outcomeUnknown } = error as KvError;
        if (reason === "SESSION_EXPIRED" && this.#session === session) this.#session = undefined;
        if (reason !== "SESSION_EXPIRED" || outcomeUnknown) throw error; // otherwise a new session can repeat the write
      } finally {
        // The store may now discard the result. It then rejects delayed attempts of this write.
        for (session.finished.add(sequence); session.finished.delete(session.firstUnacked); session.firstUnacked++) {
          session.window.release();
        }
      }
    }
  }

  /** Fills in the values that the store has omitted from a write's response, because they would look empty. */
  async #restoreValues(request: object, response: object, signal: AbortSignal): Promise<void> {
    const { value, omitValue } = request as { value?: Uint8Array; omitValue?: boolean };
    const { header, entry: own, succeeded } = response as { header: ResponseHeader; entry?: Entry; succeeded?: boolean };
    for (const entry of entriesOf(response).filter((each) => each.valueOmitted)) {
      if (value && entry === own && succeeded !== false) { // a put or a compare-and-set has written it
        if (!omitValue) Object.assign(entry, { value, valueOmitted: false });
        continue;
      }
      for (let revision = header.revision; entry.valueOmitted; revision--) { // the entry is from after the write, or from before it
        if (revision < header.revision - 1n) throw incomplete(`lacks the value of "${Buffer.from(entry.key)}", which cannot be read again`);
        const found = (await this.get({ key: entry.key, revision }, { signal }).catch(() => undefined))?.entry;
        if (found?.modRevision === entry.modRevision) Object.assign(entry, { value: found.value, valueOmitted: false });
      }
    }
  }

  /** Opens a session if necessary, and waits for room in its window. */
  async #begin(signal: AbortSignal): Promise<Session> {
    if (!this.#session) {
      const { sessionId, window } = await this.#call(SessionService.method.open, {}, { signal, timeoutMs: Infinity });
      const room = new Semaphore(Math.min(window, IN_FLIGHT));
      this.#session = { id: sessionId, last: 0n, firstUnacked: 1n, window: room, finished: new Set() };
    }
    const session = this.#session;
    await session.window.acquire(signal);
    return session;
  }

  /** Repeats an attempt until it succeeds, its error is final, or the signal aborts. */
  async #retry<T>(caller: AbortSignal, lane: Lane, work: (attempt: Attempt) => Promise<T>): Promise<T> {
    let last: KvError | undefined;
    for (let failures = 0, strikes = 0; !caller.aborted; failures++) {
      const node = (lane.node ??= this.#dial(lane, ++lane.turn));
      const controller = new AbortController();
      const detach = onAbort(caller, () => controller.abort(caller.reason));
      const attempt = { node, signal: controller.signal, giveUp: () => controller.abort(), strikes } as Attempt;
      node.attempts.add(controller);
      try {
        attempt.channel = await (node.verified ? node.channel : this.#await(attempt, 0, unless(attempt.signal, node.channel)));
        // A write is sent only to a node that has responded.
        while (!node.verified || attempt.channel.getChannel().getConnectivityState(false) !== grpc.connectivityState.READY) {
          node.verified = false; // a new connection may lead to another cluster, so concurrent calls must check it too
          await this.#invoke(attempt, ClusterService.method.status, {});
          node.verified = true;
        }
        if (!attempt.signal.aborted) return await work(attempt);
      } catch (error) {
        if (!isTransient(error)) throw error;
        strikes = Math.min(attempt.strikes + Number(wasInterrupted(error)), 6);
        if (!caller.aborted && error.code !== grpc.status.DEADLINE_EXCEEDED) { // the caller's haste says nothing about the node
          last = error;
          if (error.reason !== "OVERLOAD") this.#leave(node, RETRY_PAUSE_MS);
        }
      } finally {
        detach();
        node.attempts.delete(controller);
        this.#closeIfUnused(node);
      }
      await sleep(RETRY_PAUSE_MS / 2 + randomInt(RETRY_PAUSE_MS << Math.min(failures, 2)), caller);
    }
    throw aborted(caller, last);
  }

  async #invoke<I extends DescMessage, O extends DescMessage>(
    attempt: Attempt, method: Method<I, O>, request: Init<I>, timeoutMs = Infinity,
  ): Promise<Shape<O>> {
    const response = await this.#await(attempt, 0, this.#send(attempt.channel, method, request, attempt.signal, timeoutMs));
    const isLocal = (request as { consistency?: Consistency }).consistency === Consistency.SERIALIZABLE; // needs no quorum
    if (!isLocal) hear(attempt.node, (response as { header?: ResponseHeader }).header?.node);
    return this.#checked(response);
  }

  #send<I extends DescMessage, O extends DescMessage>(
    channel: grpc.Client, method: Method<I, O>, request: Init<I>, signal: AbortSignal, timeoutMs: number,
  ): Promise<Shape<O>> {
    const { promise, resolve, reject } = Promise.withResolvers<Shape<O>>();
    const deadline = timeoutMs < 2 ** 31 ? Date.now() + timeoutMs : Infinity;
    const call = channel.makeUnaryRequest(...wire(method), request, this.#metadata(), { deadline },
      (error, response) => (error ? reject(translate(error)) : resolve(response!)));
    return promise.finally(onAbort(signal, () => call.cancel()));
  }

  /** Yields a stream's responses. A frozen node breaks no stream, so the client asks for heartbeats. */
  async *#receive<I extends DescMessage, O extends DescMessage>(attempt: Attempt, method: Method<I, O>, request: Init<I>): AsyncGenerator<Shape<O>> {
    const metadata = this.#metadata();
    metadata.set("kvraft-heartbeats", this.#id);
    const stream = attempt.channel.makeServerStreamRequest(...wire(method), request, metadata).on("error", () => {});
    const messages: AsyncIterator<Shape<O> & { heartbeat?: Heartbeat }> = stream[Symbol.asyncIterator]();
    const next = () => messages.next().catch((error: grpc.ServiceError) => Promise.reject(translate(error)));
    const began = performance.now();
    onAbort(attempt.signal, () => stream.cancel());
    try {
      for (let intervalMs = 0; ; ) {
        const { done, value: response } = await this.#await(attempt, intervalMs, next());
        if (done) return;
        if (performance.now() - began > SILENCE_MS << attempt.strikes) attempt.strikes = 0; // the stream works
        hear(attempt.node, response.heartbeat?.node);
        if (response.heartbeat) intervalMs = Number(response.heartbeat.intervalMs);
        else yield this.#checked(response);
      }
    } finally {
      stream.cancel();
    }
  }

  /**
   * Awaits the node's next message, and checks the node while that message is overdue.
   * The first check happens even if the caller has given up, or else a program with short calls would stay on a frozen node.
   */
  async #await<T>({ node, signal, giveUp, strikes }: Attempt, dueMs: number, message: Promise<T>): Promise<T> {
    const patienceMs = SILENCE_MS << (node.verified ? strikes : strikes / 3); // doubles, so that a slow transfer ends despite a wrong check
    let isWaiting = true;
    const check = async () => {
      while (await this.#isWorthWaiting(node, patienceMs)) {
        await sleep(RETRY_PAUSE_MS, signal);
        if (!isWaiting || signal.aborted) return;
      }
      this.#leave(node, 0);
      giveUp();
    };
    // After a blocked event loop, setImmediate lets the waiting messages go first.
    const overdue = setTimeout(() => setImmediate(check), dueMs + patienceMs).unref();
    let hasGivenUp = false;
    try {
      return await message;
    } catch (error) {
      hasGivenUp = signal.aborted || (error as KvError).code === grpc.status.DEADLINE_EXCEEDED;
      throw error;
    } finally {
      isWaiting = false;
      if (!hasGivenUp) clearTimeout(overdue);
    }
  }

  /** Tells a slow transfer from a failed node, whose attempts it ends. */
  async #isWorthWaiting(node: Node, patienceMs: number): Promise<boolean> {
    if (node.names.size <= 1 && isSilent(node) && isInUse(node) && !node.probing) {
      node.probing = true;
      // A new connection and the control lane carry no large values, so their silence needs no probe.
      if (node.verified && node.lane === this.#data) await this.#probe(node, patienceMs);
      if (isSilent(node)) {
        this.#leave(node, 0);
        node.attempts.forEach((each) => each.abort());
      }
      node.probing = false;
    }
    return node.names.size <= 1;
  }

  /** Ends a node's silence if it responds on a new connection, where nothing is queued, and has a quorum. */
  async #probe(node: Node, timeoutMs: number): Promise<void> {
    const fresh = { ...this.#dial(node.lane, node.turn), verified: true };
    const response = await this.#within({ timeoutMs }, async (signal) =>
      this.#checked(await this.#send(await unless(signal, fresh.channel), ClusterService.method.status, {}, signal, Infinity)),
    ).catch(() => undefined);
    if (response?.quorumReachable) {
      [node, fresh].forEach((each) => hear(each, response.header?.node));
      // Further calls take the new connection, because the old one may be broken. Many connections would congest a slow link.
      if (node.lane.node === node && (node.names.size > 1 || performance.now() - node.since > PING_MS / 2)) node.lane.node = fresh;
    }
    [node, fresh].forEach((each) => this.#closeIfUnused(each));
  }

  #dial(lane: Lane, turn: number): Node {
    const [channel, since] = [this.#connect(turn), performance.now()];
    return { lane, turn, channel, since, heard: -Infinity, names: new Set(), verified: false, probing: false, attempts: new Set() };
  }

  async #connect(turn: number): Promise<grpc.Client> {
    const { endpoints, tls, options } = this.#config;
    const endpoint = endpoints[turn % endpoints.length]!;
    const { host, port } = split(endpoint);
    const found = await lookup(host, { all: true }).catch((error: Error) => {
      throw new KvError(error.message, grpc.status.UNAVAILABLE);
    });
    const targets = found.map(({ address, family }) => (family === 6 ? `ipv6:[${address}]:${port}` : `ipv4:${address}:${port}`));
    const name = tls?.serverName ?? host;
    const security = tls
      ? grpc.credentials.createSsl(tls.ca, tls.key, tls.cert, { checkServerIdentity: (_, cert) => checkServerIdentity(name, cert) })
      : grpc.credentials.createInsecure();
    // There is no retryPolicy, which would repeat writes unseen.
    return new grpc.Client(targets.sort()[Math.floor(turn / endpoints.length) % targets.length]!, security, {
      "grpc.default_authority": endpoint,
      ...(tls && { "grpc.ssl_target_name_override": isIP(name) ? "kvraft" : name }), // Node.js refuses to send an IP address
      "grpc.use_local_subchannel_pool": 1, // behind a load balancer, only a new connection reaches another node
      "grpc.enable_http_proxy": 0,
      "grpc.enable_retries": 0, // gRPC would repeat a declined write on a new connection, which may lead to another cluster
      "grpc.keepalive_time_ms": PING_MS,
      "grpc.keepalive_timeout_ms": PING_MS,
      "grpc.keepalive_permit_without_calls": 1,
      ...options,
    });
  }

  /** Makes the next attempt use another node, unless the lane has moved already, or has only just arrived. */
  #leave(node: Node, shortestStayMs: number): void {
    if (node.lane.node === node && performance.now() - node.since >= shortestStayMs) node.lane.node = undefined;
    this.#closeIfUnused(node);
  }

  #closeIfUnused(node: Node): void {
    if (!isInUse(node)) node.channel.then((channel) => channel.close()).catch(() => {});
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
      onAbort(signal, () => this.#waiters.delete(resolve) && reject(aborted(signal)));
    });
  }

  async hold<T>(signal: AbortSignal, work: () => Promise<T>): Promise<T> {
    await this.acquire(signal);
    return work().finally(() => this.release());
  }

  release(): void {
    const [first] = this.#waiters;
    if (first && this.#waiters.delete(first)) first();
    else this.free++;
  }
}

const listeners = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls `listener` once the signal has aborted, unless the result is called first. `addEventListener` is slow for thousands of calls. */
function onAbort(signal: AbortSignal, listener: () => void): () => void {
  const all = listeners.get(signal) ?? new Set();
  if (!listeners.has(signal)) signal.addEventListener("abort", () => all.forEach((each) => each()));
  listeners.set(signal, all.add(listener));
  if (signal.aborted) listener();
  return () => all.delete(listener);
}

/** Runs work with a signal that aborts with any of `signals`, or after the timeout. */
async function within<T>(signals: AbortSignal[], timeoutMs: number | undefined, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
  const controller = new AbortController();
  const expire = () => controller.abort(new KvError("the call timed out", grpc.status.DEADLINE_EXCEEDED));
  const timer = timeoutMs === undefined || timeoutMs >= 2 ** 31 ? undefined : setTimeout(expire, Math.max(timeoutMs, 0));
  const detachers = signals.map((each) => onAbort(each, () => controller.abort(each.reason)));
  try {
    return await work(controller.signal);
  } finally {
    clearTimeout(timer);
    detachers.forEach((detach) => detach());
  }
}

/** Records a message, which may name its node. */
function hear(node: Node, name: string | undefined): void {
  node.heard = performance.now();
  if (name) node.names.add(name);
}

const isSilent = (node: Node) => performance.now() - node.heard >= SILENCE_MS;
const isInUse = (node: Node) => node.lane.node === node || node.attempts.size > 0;

/** Returns the entries anywhere in a message, except for `beforeRenewal`, which never has a value. */
function entriesOf(part: unknown): Entry[] {
  if (isMessage(part, EntrySchema)) return [part];
  if (!part || typeof part !== "object" || ArrayBuffer.isView(part)) return [];
  return Object.entries(part).flatMap(([name, each]) => (name === "beforeRenewal" ? [] : entriesOf(each)));
}

/** Returns whether a replayed response lacks its `results` or `unmet.entries`, which would look empty. */
function hasLostEntries(request: object, response: object): boolean {
  const { header, results, unmet } = response as Partial<TxnResponse>;
  if (!header?.replyOmitted || results?.length) return false;
  const { then, otherwise } = request as Partial<TxnRequest>;
  return Boolean((unmet ? otherwise : then)?.length) || unmet?.entries.length === 0;
}

const incomplete = (why: string) => new KvError(`the write may have been applied: its response ${why}`, grpc.status.UNKNOWN, "", {}, true);

/** Returns the error of a call whose signal has aborted. */
function aborted({ reason }: AbortSignal, last?: KvError): KvError {
  const code = reason?.name === "TimeoutError" ? grpc.status.DEADLINE_EXCEEDED : grpc.status.CANCELLED;
  const why = reason instanceof KvError ? reason : new KvError(String(reason), code);
  return last ? new KvError(`${why.message}; last error: ${last.message}`, why.code, why.reason || last.reason) : why;
}

function unless<T>(signal: AbortSignal, promise: Promise<T>): Promise<T> {
  return Promise.race([promise, new Promise<never>((_, reject) => onAbort(signal, () => reject(aborted(signal))))]);
}

function sleep(ms: number, signal: AbortSignal): Promise<void> {
  return delay(Math.max(ms, 0), undefined, { signal }).catch(() => {});
}

/** Returns whether a check or a reset has ended an attempt. */
function wasInterrupted({ reason, code }: KvError): boolean {
  return !reason && (code === grpc.status.CANCELLED || code === grpc.status.INTERNAL);
}

function isTransient(error: unknown): error is KvError {
  if (!(error instanceof KvError)) return false;
  return [grpc.status.UNAVAILABLE, grpc.status.DEADLINE_EXCEEDED].includes(error.code) || error.reason === "OVERLOAD" || wasInterrupted(error);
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
