// Package kv is a reference client for kvraft. Copy this file beside the generated stubs, and adjust the import of pb.
//
// The client calls one node at a time, and moves to the next when that node fails, freezes or has no quorum.
// It repeats each write with the same request ID, so that the write is applied at most once.
package kv

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	random "math/rand/v2"
	"net"
	"os"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "example.com/seats/kvraft/v1"
	"golang.org/x/sync/semaphore"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
)

const (
	callTimeout  = 30 * time.Second        // applies if the caller's context has no deadline
	keyTimeout   = 5 * time.Minute         // limits a write with an idempotency key, which the store forgets after ten
	silenceLimit = 1500 * time.Millisecond // the client checks a node that has been silent for this long
	pingInterval = 10 * time.Second        // also the ping's timeout; finds a broken connection to a working node
	retryPause   = 100 * time.Millisecond  // grows to 500 ms; also the shortest stay on a node
	inFlight     = 256                     // limits the session's writes, and the other calls; further calls wait in the client
	largeBytes   = 4 << 20                 // limits the total size of the large requests in flight; a follower can forward this much at once
)

var (
	// ErrOutcomeUnknown marks a write that may be applied. After any other error, none of its attempts ever is.
	ErrOutcomeUnknown = errors.New("the write may have been applied")
	ErrClusterChanged = errors.New("the cluster was recreated or restored; discard its revisions, and create a new client")
	ErrLeaseLost      = errors.New("the lease or its lock is lost")
	ErrClosed         = errors.New("the client is closed")
)

// Config says how to reach a cluster.
type Config struct {
	Endpoints   []string          // host:port of each node, or of one DNS name that lists all nodes
	TLS         *tls.Config       // nil means no TLS; ServerName defaults to the endpoint's host
	Token       string            // needs TLS, unless the nodes are on this machine
	DialOptions []grpc.DialOption // for example, interceptors
}

// Client is safe for concurrent use. Share one client within a process.
// Its KVService calls return a failed comparison or a false condition as a response, not as an error.
//
// To repeat a write safely after a restart of the program, set its Identity to an idempotency key.
// An error then describes only this call: an earlier call with the same key may have been applied.
type Client struct {
	pb.KVServiceClient
	config        Config
	id            string          // lets the node count the client's streams as one client
	life          context.Context // ends with ErrClosed or ErrClusterChanged
	stop          context.CancelCauseFunc
	clusterID     atomic.Uint64
	session       atomic.Pointer[session]
	opening       chan struct{}       // held while a session is opened
	large         *semaphore.Weighted // counts the bytes of the large requests in flight
	mutex         sync.Mutex          // guards the lanes, and the fields of the session
	data, control lane                // each has its own connection, so that leases and locks never wait behind large values
}

type lane struct {
	node *node
	turn int // selects the endpoint and its address
}

type node struct {
	*grpc.ClientConn
	lane     *lane
	turn     int
	since    time.Time
	heard    atomic.Value // the time of the last message
	name     atomic.Value // of the first node that has responded
	balanced atomic.Bool  // another node has responded too, so a response says nothing about other calls
	verified atomic.Bool  // the node has reported its cluster ID
	probing  atomic.Bool
	attempts sync.WaitGroup
	left     context.CancelFunc // closes the connection after its last attempt
}

type attempt struct {
	*node
	ctx     context.Context
	cancel  context.CancelFunc
	strikes int // the number of earlier attempts that were interrupted
}

type session struct {
	id, last, firstUnacked int64
	window                 chan struct{}  // has one element for each write from firstUnacked to last
	finished               map[int64]bool // the finished writes above firstUnacked
}

// New checks the configuration. The first call connects.
func New(config Config) (*Client, error) {
	if len(config.Endpoints) == 0 {
		return nil, errors.New("the configuration has no endpoint")
	} else if isValid, _ := regexp.MatchString(`^[!-~]*$`, config.Token); !isValid {
		return nil, errors.New("the token has a space, a line break or another invalid character")
	}
	for _, endpoint := range config.Endpoints {
		if host, _, _ := net.SplitHostPort(endpoint); !regexp.MustCompile(`^(\[[\w:.%-]+\]|[\w.-]+):\d+$`).MatchString(endpoint) {
			return nil, fmt.Errorf("the endpoint %q must have the form host:port", endpoint)
		} else if config.Token != "" && config.TLS == nil && host != "localhost" && !net.ParseIP(host).IsLoopback() {
			return nil, fmt.Errorf("the token would travel to %s unencrypted; configure TLS", endpoint)
		}
	}
	start := lane{turn: random.N(1 << 20)}
	c := &Client{config: config, id: rand.Text(), opening: make(chan struct{}, 1), large: semaphore.NewWeighted(largeBytes), data: start, control: start}
	c.life, c.stop = context.WithCancelCause(context.Background())
	c.KVServiceClient = pb.NewKVServiceClient(channel{c, &c.data, make(chan struct{}, inFlight)})
	return c, nil
}

// Close ends all calls and watches, and the session. It stops renewing leases, but does not revoke them.
func (c *Client) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), silenceLimit)
	defer cancel()
	if s := c.session.Swap(nil); s != nil { // if this call fails, the session expires later
		pb.NewSessionServiceClient(channel{c, &c.data, nil}).Close(ctx, &pb.CloseRequest{SessionId: s.id})
	}
	c.stop(ErrClosed)
}

// Info returns the details of an error from kvraft, or nil. Info(err).GetReason() is a name such as "STALE_FENCE".
func Info(err error) *errdetails.ErrorInfo {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return info
		}
	}
	return nil
}

// Watch passes each change to handle, once and in order, until ctx ends, handle fails or the revision is COMPACTED.
func (c *Client) Watch(ctx context.Context, r *pb.WatchRequest, handle func(*pb.Event) error) (failure error) {
	r = proto.CloneOf(r)
	err := c.retry(ctx, &c.data, func(a *attempt) error {
		var events []*pb.Event // a large revision arrives in parts, which a new stream would repeat
		return receive(c, a, pb.NewWatchServiceClient(a).Watch, r, func(response *pb.WatchResponse) bool {
			events = append(events, response.Events...)
			for ; len(events) > 0 && events[0].Entry.ModRevision <= response.Revision && failure == nil; events = events[1:] {
				failure = handle(events[0])
			}
			r.StartRevision = new(max(r.GetStartRevision(), response.Revision+1))
			return failure != nil
		})
	})
	return cmp.Or(failure, err)
}

// Lease is renewed in the background until it is revoked or lost.
type Lease struct {
	ID     int64
	Alive  context.Context // see Lease and Lock for when it ends; context.Cause says why
	Fences []*pb.Fence     // set by Lock; send them with every write under the lock
	client *Client
	end    context.CancelCauseFunc
	fence  atomic.Pointer[pb.Fence] // checked with each renewal
}

// Lease grants a lease. Its lifetime does not depend on ctx. A TTL of 10 s outlasts a failover.
// Alive ends before the store can expire the lease, unless the process is paused.
func (c *Client) Lease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	ctx, cancel := limited(ctx)
	defer cancel()
	sent := time.Now() // the TTL counts from the request, not from the response
	granted, err := pb.NewLeaseServiceClient(channel{c, &c.control, nil}).Grant(ctx, &pb.GrantRequest{TtlMs: ttl.Milliseconds()})
	if err == nil && time.Since(sent) > ttl/3 { // an outage has delayed the grant
		sent, err = c.renew(ctx, granted.LeaseId, nil)
	}
	if err != nil {
		return nil, err
	}
	lease := &Lease{ID: granted.LeaseId, client: c}
	lease.Alive, lease.end = context.WithCancelCause(c.life)
	go func() {
		var err error
		for err == nil && sleep(lease.Alive, time.Until(sent.Add(ttl/3))) {
			valid, cancel := context.WithDeadline(lease.Alive, sent.Add(ttl-ttl/100)) // clocks may drift by 1 %
			sent, err = c.renew(valid, lease.ID, lease.fence.Load())
			cancel()
		}
		lease.end(fmt.Errorf("%w: %w", ErrLeaseLost, err))
	}()
	return lease, nil
}

// Revoke ends the lease, deletes its keys and releases its lock. After an error, the lease expires instead.
func (l *Lease) Revoke(ctx context.Context) error {
	l.end(context.Canceled)
	_, err := pb.NewLeaseServiceClient(channel{l.client, &l.client.control, nil}).Revoke(ctx, &pb.RevokeRequest{LeaseId: l.ID})
	if Info(err).GetReason() == "LEASE_NOT_FOUND" {
		return nil
	}
	return err
}

// Lock waits for an exclusive lock until ctx ends, and returns the new lease that holds the lock.
// Its Alive also ends at the next renewal after another client has released the lock.
func (c *Client) Lock(ctx context.Context, name string, ttl time.Duration) (*Lease, error) {
	lease, err := c.Lease(ctx, ttl)
	if err != nil {
		return nil, err
	}
	ctx, cancel := within(ctx, lease.Alive)
	defer cancel()
	for err == nil && lease.Fences == nil { // the store drops a lock request if its client is away for too long
		lease.Fences, err = c.acquire(ctx, []byte(name), lease.ID)
	}
	if err != nil {
		go lease.Revoke(context.Background())
		return nil, err
	}
	lease.fence.Store(lease.Fences[0])
	return lease, nil
}

// acquire makes one lock request, and returns no fences if the store has dropped that request.
func (c *Client) acquire(ctx context.Context, name []byte, lease int64) ([]*pb.Fence, error) {
	key, state := []byte(rand.Text()), &pb.AcquireResponse{}
	host, _ := os.Hostname()
	owner := fmt.Appendf(nil, "%.40s/%d/%.12s", host, os.Getpid(), key) // `kvraft locks` shows it
	request := &pb.AcquireRequest{Key: key, Owner: owner, Names: [][]byte{name}, Carrier: &pb.AcquireRequest_LeaseId{LeaseId: lease}, WillConfirm: true}
	err := c.retry(ctx, &c.control, func(a *attempt) error {
		return receive(c, a, pb.NewLockServiceClient(a).Acquire, request, func(response *pb.AcquireResponse) bool {
			state = response
			return state.GetQueued() == nil
		})
	})
	if err != nil || state.GetGranted() == nil {
		return nil, err
	} else if confirmed, err := pb.NewLockServiceClient(channel{c, &c.control, nil}).Confirm(ctx, &pb.ConfirmRequest{Key: key}); !confirmed.GetHeld() {
		return nil, err
	}
	return state.GetGranted().Fences, nil
}

// renew returns when the successful keepalive was sent. It also checks the fence, because a lease can outlive its lock.
func (c *Client) renew(ctx context.Context, id int64, fence *pb.Fence) (sent time.Time, err error) {
	request, response := &pb.KeepAliveRequest{LeaseId: id}, &pb.KeepAliveResponse{}
	err = c.retry(ctx, &c.control, func(a *attempt) error {
		sent = time.Now()
		return c.invoke(a, pb.LeaseService_KeepAlive_FullMethodName, request, response)
	})
	if err == nil && response.TtlMs == 0 {
		err = fmt.Errorf("lease %d has expired or was revoked", id)
	} else if err == nil && fence != nil {
		if lock, err := pb.NewLockServiceClient(channel{c, &c.control, nil}).CheckFence(ctx, &pb.CheckFenceRequest{Fence: fence}); !lock.GetHeld() {
			return sent, cmp.Or(err, fmt.Errorf("the lock %q was released", fence.Lock))
		}
	}
	return sent, err
}

// channel carries the calls of generated stubs, and adds retries and request IDs.
type channel struct {
	*Client
	lane *lane
	room chan struct{} // limits the calls that the session's window does not, unless it is nil
}

func (channel) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.ErrUnsupported
}

func (c channel) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	ctx, cancel := limited(ctx)
	defer cancel()
	message := request.(proto.Message).ProtoReflect().New().Interface()
	encoded, err := proto.Marshal(request.(proto.Message)) // gRPC would report this error like a reset stream
	if err = cmp.Or(err, proto.Unmarshal(encoded, message)); err != nil {
		return fmt.Errorf("the request is invalid: %w", err)
	}
	if size := int64(min(len(encoded), largeBytes)); size > largeBytes/inFlight { // gRPC interleaves requests, so all would arrive at once
		if c.large.Acquire(ctx, size) != nil {
			return context.Cause(ctx)
		}
		defer c.large.Release(size)
	}
	send := func(a *attempt) error { return c.invoke(a, method, message, response, options...) }
	write, isWrite := message.(interface{ GetIdentity() *pb.Identity }) // only writes have a request ID
	switch {
	case !isWrite:
		return c.inRoom(ctx, func() error { return c.retry(ctx, c.lane, send) })
	case write.GetIdentity() == nil:
		err = c.writeInSession(ctx, message.ProtoReflect(), send)
	case len(write.GetIdentity().GetIdempotencyKey()) > 0:
		ctx, cancel := context.WithTimeout(ctx, keyTimeout)
		defer cancel()
		err = c.inRoom(ctx, func() error { return c.write(ctx, send) })
	default:
		err = errors.New("the request's Identity has no idempotency key; set one, or omit the Identity")
	}
	if err == nil && hasLostEntries(message, response) {
		err = fmt.Errorf("%w: its response was too large to store for a retry; read its keys", ErrOutcomeUnknown)
	}
	return cmp.Or(err, c.restoreValues(ctx, message, response.(proto.Message)))
}

func (c channel) inRoom(ctx context.Context, work func() error) error {
	if c.room != nil {
		if err := enter(ctx, c.room); err != nil {
			return err
		}
		defer func() { <-c.room }()
	}
	return work()
}

// write repeats a write, and tracks its outcome across all attempts.
func (c channel) write(ctx context.Context, send func(*attempt) error) error {
	unknown := false
	err := c.retry(ctx, c.lane, func(a *attempt) error {
		err := send(a)
		facts, expired := Info(err).GetMetadata(), Info(err).GetReason() == "SESSION_EXPIRED"
		// NOT_APPLIED describes one attempt, but a replayed error is the stored result of all attempts.
		unknown = facts["replayed"] == "" && (unknown || facts["outcome"] != "NOT_APPLIED" && !expired)
		return err
	})
	if err != nil && unknown {
		return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
	}
	return err
}

func (c channel) writeInSession(ctx context.Context, request protoreflect.Message, send func(*attempt) error) error {
	identity := request.Mutable(request.Descriptor().Fields().ByName("identity")).Message().Interface().(*pb.Identity)
	for {
		s, id, err := c.begin(ctx)
		if err != nil {
			return err
		}
		identity.Kind = &pb.Identity_Session{Session: id}
		err = c.write(ctx, send)
		expired := Info(err).GetReason() == "SESSION_EXPIRED"
		if c.finish(s, id.Sequence, expired); !expired || errors.Is(err, ErrOutcomeUnknown) {
			return err // otherwise no attempt was applied, and a new session can repeat the write
		}
	}
}

// hasLostEntries reports whether a replayed response lacks its Results or Unmet.Entries, which would look empty.
func hasLostEntries(request, response any) bool {
	txn, _ := request.(*pb.TxnRequest)
	done, _ := response.(*pb.TxnResponse)
	if !header(response).GetReplyOmitted() || len(done.GetResults()) > 0 {
		return false
	}
	unmet := response.(interface{ GetUnmet() *pb.Unmet }).GetUnmet()
	return done.GetSucceeded() || len(txn.GetOtherwise()) > 0 || unmet != nil && len(unmet.Entries) == 0
}

// restoreValues fills in the values that the store has omitted from a write's response, because they would look empty.
func (c *Client) restoreValues(ctx context.Context, request, response proto.Message) error {
	swap, _ := response.(*pb.CompareAndSetResponse)
	put, _ := response.(*pb.PutResponse)
	return protorange.Range(response.ProtoReflect(), func(path protopath.Values) error {
		var entry *pb.Entry
		if message, ok := path.Index(-1).Value.Interface().(protoreflect.Message); ok {
			entry, _ = message.Interface().(*pb.Entry)
		}
		if !entry.GetValueOmitted() || path.Index(-1).Step.String() == ".before_renewal" { // that entry never has a value
			return nil
		} else if entry == put.GetEntry() || swap.GetSucceeded() {
			if entry.ValueOmitted = request.(interface{ GetOmitValue() bool }).GetOmitValue(); !entry.ValueOmitted {
				entry.Value = request.(interface{ GetValue() []byte }).GetValue()
			}
			return nil
		}
		for earlier := range int64(2) { // the entry is from after the write, or from before it
			found, err := c.Get(ctx, &pb.GetRequest{Key: entry.Key, Revision: new(header(response).Revision - earlier)})
			if err == nil && found.Entry.GetModRevision() == entry.ModRevision {
				entry.Value, entry.ValueOmitted = found.Entry.Value, false
				return nil
			}
		}
		return fmt.Errorf("%w: its response lacks the value of %q, which cannot be read again", ErrOutcomeUnknown, entry.Key)
	})
}

// begin returns the next request ID. It opens a session if necessary, and waits for room in its window.
func (c *Client) begin(ctx context.Context) (*session, *pb.SessionIdentity, error) {
	if err := enter(ctx, c.opening); err != nil {
		return nil, nil, err
	}
	defer func() { <-c.opening }()
	s := c.session.Load()
	if s == nil {
		opened, err := pb.NewSessionServiceClient(channel{c, &c.data, nil}).Open(ctx, &pb.OpenRequest{})
		if err != nil {
			return nil, nil, err
		}
		s = &session{id: opened.SessionId, firstUnacked: 1, window: make(chan struct{}, min(opened.Window, inFlight)), finished: map[int64]bool{}}
		c.session.Store(s)
	}
	if err := enter(ctx, s.window); err != nil {
		return nil, nil, err
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	s.last++
	return s, &pb.SessionIdentity{SessionId: s.id, Sequence: s.last, FirstUnacked: s.firstUnacked}, nil
}

// finish lets the store discard a write's result. The store then rejects delayed attempts of that write.
func (c *Client) finish(s *session, sequence int64, expired bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for s.finished[sequence] = true; s.finished[s.firstUnacked]; s.firstUnacked++ {
		delete(s.finished, s.firstUnacked)
		<-s.window
	}
	if expired {
		c.session.CompareAndSwap(s, nil)
	}
}

// retry repeats an attempt until it succeeds, its error is final, or ctx ends.
func (c *Client) retry(ctx context.Context, l *lane, try func(*attempt) error) (last error) {
	ctx, cancel := within(c.authorized(ctx), c.life)
	defer cancel()
	for a, failures := new(attempt), 0; ctx.Err() == nil; failures++ {
		n, err := c.connect(l)
		if err != nil {
			return err
		}
		a.node = n
		a.ctx, a.cancel = context.WithCancel(ctx)
		if !n.verified.Load() { // a write is sent only to a node that has responded with the known cluster ID
			err = c.invoke(a, pb.ClusterService_Status_FullMethodName, &pb.StatusRequest{}, &pb.StatusResponse{})
			n.verified.CompareAndSwap(false, err == nil)
		}
		if err == nil {
			err = try(a)
		}
		a.cancel()
		n.attempts.Done()
		code, reason := status.Code(err), Info(err).GetReason()
		if reason == "" && (code == codes.Canceled || code == codes.Internal) { // a check or a reset has ended the attempt
			a.strikes = min(a.strikes+1, 6)
		} else if code != codes.Unavailable && code != codes.DeadlineExceeded && reason != "OVERLOAD" {
			return err
		}
		if ctx.Err() == nil && code != codes.DeadlineExceeded { // the caller's haste says nothing about the node
			if last = err; reason != "OVERLOAD" {
				c.leave(n, retryPause)
			}
		}
		sleep(ctx, retryPause/2+random.N(retryPause<<min(failures, 2)))
	}
	if last == nil {
		return context.Cause(ctx)
	}
	return fmt.Errorf("%w; last error: %w", context.Cause(ctx), last)
}

func (c *Client) invoke(a *attempt, method string, request, response any, options ...grpc.CallOption) error {
	err := c.await(a, 0, func() error { return a.Invoke(a.ctx, method, request, response, options...) })
	read, isRead := request.(interface{ GetConsistency() pb.Consistency })
	if err == nil && (!isRead || read.GetConsistency() != pb.Consistency_CONSISTENCY_SERIALIZABLE) { // such a read needs no quorum
		a.hear(header(response).GetNode())
	}
	return cmp.Or(err, c.checkCluster(response))
}

// receive passes a stream's responses to isLast. A frozen node breaks no stream, so the client asks for heartbeats.
func receive[Q, R any](c *Client, a *attempt,
	open func(context.Context, Q, ...grpc.CallOption) (grpc.ServerStreamingClient[R], error), request Q, isLast func(*R) bool) error {
	began, interval := time.Now(), time.Duration(0)
	stream, err := open(metadata.AppendToOutgoingContext(a.ctx, "kvraft-heartbeats", c.id), request)
	for err == nil {
		var message *R
		if err = c.await(a, interval, func() (err error) { message, err = stream.Recv(); return err }); err != nil {
			break
		} else if time.Since(began) > silenceLimit<<a.strikes { // the stream works
			a.strikes = 0
		}
		heartbeat := any(message).(interface{ GetHeartbeat() *pb.Heartbeat }).GetHeartbeat()
		if a.hear(heartbeat.GetNode()); heartbeat != nil {
			interval = time.Duration(heartbeat.IntervalMs) * time.Millisecond
		} else if err = c.checkCluster(message); err == nil && isLast(message) {
			return nil
		}
	}
	return err
}

// await runs a wait for the node's next message, and checks the node while that message is overdue.
// The first check happens even if the caller has given up, or else a program with short calls would stay on a frozen node.
func (c *Client) await(a *attempt, due time.Duration, wait func() error) error {
	n, giveUp, patience := a.node, a.cancel, silenceLimit<<a.strikes // it doubles, so that a slow transfer ends despite a wrong check
	if !n.verified.Load() {
		patience = silenceLimit << (a.strikes / 3)
	}
	waiting, done := context.WithCancel(a.ctx)
	defer done()
	overdue := time.AfterFunc(due+patience, func() {
		for c.isWorthWaiting(n, patience) {
			if !sleep(waiting, retryPause) {
				return
			}
		}
		c.leave(n, 0)
		giveUp()
	})
	err := wait()
	if err == nil || a.ctx.Err() == nil && status.Code(err) != codes.DeadlineExceeded {
		overdue.Stop()
	}
	return err
}

// isWorthWaiting tells a slow transfer from a failed node, whose connection it closes with all attempts.
func (c *Client) isWorthWaiting(n *node, patience time.Duration) bool {
	isConclusive := func() bool { return !n.balanced.Load() && n.GetState() != connectivity.Shutdown }
	if isConclusive() && n.isSilent() && n.probing.CompareAndSwap(false, true) {
		defer n.probing.Store(false)
		// A new connection and the control lane carry no large values, so their silence needs no probe.
		if n.verified.Load() && n.lane == &c.data {
			c.probe(n, patience)
		}
		if n.isSilent() {
			c.leave(n, 0)
			n.Close()
		}
	}
	return isConclusive()
}

// probe ends a node's silence if it responds on a new connection, where nothing is queued, and has a quorum.
func (c *Client) probe(n *node, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(c.authorized(c.life), timeout)
	defer cancel()
	fresh, err := c.dial(n.lane, n.turn)
	if err != nil {
		return
	}
	if response, _ := pb.NewClusterServiceClient(fresh).Status(ctx, &pb.StatusRequest{}); response.GetQuorumReachable() && c.checkCluster(response) == nil {
		n.hear(response.Header.GetNode())
		fresh.hear(response.Header.GetNode())
		fresh.verified.Store(true)
		c.mutex.Lock()
		defer c.mutex.Unlock()
		// Further calls take the new connection, because the old one may be broken. Many connections would congest a slow link.
		if n.lane.node == n && (n.balanced.Load() || time.Since(n.since) > pingInterval/2) {
			n.lane.node, fresh = fresh, n
		}
	}
	fresh.left()
}

// hear records a message. The name is empty if the message does not name its node.
func (n *node) hear(name string) {
	if n.heard.Store(time.Now()); name != "" && !n.name.CompareAndSwap(nil, name) && n.name.Load() != name {
		n.balanced.Store(true)
	}
}

func (n *node) isSilent() bool {
	heard, _ := n.heard.Load().(time.Time)
	return time.Since(heard) >= silenceLimit
}

// connect returns the lane's current node, or else the next one. The caller must call attempts.Done.
func (c *Client) connect(l *lane) (_ *node, err error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if n := l.node; n != nil && n.verified.Load() && n.GetState() != connectivity.Ready { // its only connection has ended
		l.node = nil
		n.left()
	}
	if l.node == nil {
		l.turn++
		if l.node, err = c.dial(l, l.turn); err != nil {
			return nil, err
		}
	}
	l.node.attempts.Add(1)
	return l.node, nil
}

func (c *Client) dial(l *lane, turn int) (*node, error) {
	endpoint, round := c.config.Endpoints[turn%len(c.config.Endpoints)], turn/len(c.config.Endpoints)
	var hasConnected atomic.Bool
	dialer := func(ctx context.Context, _ string) (net.Conn, error) {
		if hasConnected.Load() { // gRPC would send pending writes on a second connection, which may lead to another cluster
			return nil, errors.New("the connection has ended")
		}
		host, port, _ := net.SplitHostPort(endpoint)
		addresses, err := net.DefaultResolver.LookupHost(ctx, host)
		if err != nil {
			return nil, err
		}
		slices.Sort(addresses)
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(addresses[round%len(addresses)], port))
		hasConnected.Store(err == nil)
		return conn, err
	}
	security := insecure.NewCredentials()
	if c.config.TLS != nil {
		security = credentials.NewTLS(c.config.TLS)
	}
	pings := keepalive.ClientParameters{Time: pingInterval, Timeout: pingInterval, PermitWithoutStream: true}
	// There is no retryPolicy, which would repeat writes unseen.
	conn, err := grpc.NewClient("passthrough:///"+endpoint, append([]grpc.DialOption{grpc.WithContextDialer(dialer),
		grpc.WithTransportCredentials(security), grpc.WithKeepaliveParams(pings)}, c.config.DialOptions...)...)
	if err != nil {
		return nil, err
	}
	stay, left := context.WithCancel(c.life)
	n := &node{ClientConn: conn, lane: l, turn: turn, since: time.Now(), left: left}
	context.AfterFunc(stay, func() { c.leave(n, 0); n.attempts.Wait(); conn.Close() })
	return n, nil
}

// leave makes the next attempt use another node, unless the lane has moved already, or has only just arrived.
func (c *Client) leave(n *node, shortestStay time.Duration) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if n.lane.node == n && time.Since(n.since) >= shortestStay {
		n.lane.node = nil
		n.left()
	}
}

// checkCluster stops the client if a response comes from another cluster than the first. The ID 0 means unknown.
func (c *Client) checkCluster(response any) error {
	id := header(response).GetClusterId()
	if id != 0 && !c.clusterID.CompareAndSwap(0, id) && c.clusterID.Load() != id {
		c.stop(fmt.Errorf("the cluster ID changed from %x to %x: %w", c.clusterID.Load(), id, ErrClusterChanged))
		return context.Cause(c.life)
	}
	return nil
}

func (c *Client) authorized(ctx context.Context) context.Context {
	if c.config.Token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+c.config.Token)
}

func header(response any) *pb.ResponseHeader {
	return response.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader()
}

func limited(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, _ := ctx.Deadline()
	return context.WithDeadline(ctx, cmp.Or(deadline, time.Now().Add(callTimeout)))
}

// within returns a context that also ends with life, and then has its cause.
func within(ctx, life context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	detach := context.AfterFunc(life, func() { cancel(context.Cause(life)) })
	if life.Err() != nil {
		cancel(context.Cause(life))
	}
	return ctx, func() { detach(); cancel(nil) }
}

func enter(ctx context.Context, slots chan struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
