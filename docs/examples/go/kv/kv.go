// Package kv is a reference client for kvraft. Copy this file beside the generated stubs, and adjust the import of pb.
//
// The client calls one node at a time, and moves to the next when that node fails, is silent or has no quorum.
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
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "example.com/seats/kvraft/v1"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	callTimeout    = 30 * time.Second        // applies if the caller's context has no deadline
	attemptTimeout = 1500 * time.Millisecond // doubles after every third timeout, up to 12 s
	retryPause     = 100 * time.Millisecond  // grows to 500 ms; also the shortest stay on a node
	writesInFlight = 256                     // further writes wait in the client, where they cause no timeouts and retries
	heartbeatGrace = 2 * time.Second         // a stream moves if its heartbeat is this late
)

var (
	// ErrOutcomeUnknown marks a write that may be applied. After any other error, none of its attempts ever is.
	ErrOutcomeUnknown = errors.New("the write may have been applied")
	ErrClusterChanged = errors.New("the cluster was recreated or restored; discard its revisions, and create a new client")
	ErrLeaseLost      = errors.New("the lease is lost")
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
// After a retry, a large response may lack values or a transaction's results, and then has Header.ReplyOmitted.
type Client struct {
	pb.KVServiceClient
	config    Config
	id        string          // lets the node count the client's streams as one client
	life      context.Context // ends with ErrClosed or ErrClusterChanged
	stop      context.CancelCauseFunc
	clusterID atomic.Uint64
	session   atomic.Pointer[session]
	opening   chan struct{} // held while a session is opened
	mutex     sync.Mutex    // guards the following fields, and those of the session
	node      *node
	turn      int // selects the endpoint and its address
}

type node struct {
	*grpc.ClientConn
	since    time.Time
	verified atomic.Bool // the node has reported its cluster ID
	attempts sync.WaitGroup
	left     context.CancelFunc // closes the connection after its last attempt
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
	}
	for _, endpoint := range config.Endpoints {
		if host, _, err := net.SplitHostPort(endpoint); err != nil {
			return nil, fmt.Errorf("an endpoint must have the form host:port: %w", err)
		} else if config.Token != "" && config.TLS == nil && host != "localhost" && !net.ParseIP(host).IsLoopback() {
			return nil, fmt.Errorf("the token would travel to %s unencrypted; configure TLS", endpoint)
		}
	}
	c := &Client{config: config, id: rand.Text(), opening: make(chan struct{}, 1), turn: random.N(1 << 20)}
	c.life, c.stop = context.WithCancelCause(context.Background())
	c.KVServiceClient = pb.NewKVServiceClient(channel{c})
	return c, nil
}

// Close ends all calls and watches, and the session. It stops renewing leases, but does not revoke them.
func (c *Client) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), attemptTimeout)
	defer cancel()
	if s := c.session.Swap(nil); s != nil { // if this call fails, the session expires later
		pb.NewSessionServiceClient(channel{c}).Close(ctx, &pb.CloseRequest{SessionId: s.id})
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
	err := c.retry(ctx, func(ctx context.Context, n *node, _ time.Duration) error {
		var events []*pb.Event // a large revision arrives in parts, which a new stream would repeat
		return receive(ctx, c, pb.NewWatchServiceClient(n).Watch, r, func(response *pb.WatchResponse) bool {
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
	Alive  context.Context // ends before the store can expire the lease, unless the process is paused; context.Cause says why
	Fences []*pb.Fence     // set by Lock; send them with every write under the lock
	client *Client
	end    context.CancelCauseFunc
}

// Lease grants a lease. Its lifetime does not depend on ctx. A TTL of 10 s outlasts a failover.
func (c *Client) Lease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	ctx, cancel := limited(ctx)
	defer cancel()
	sent := time.Now() // the TTL counts from the request, not from the response
	granted, err := pb.NewLeaseServiceClient(channel{c}).Grant(ctx, &pb.GrantRequest{TtlMs: ttl.Milliseconds()})
	if err == nil && time.Since(sent) > ttl/3 { // an outage has delayed the grant
		sent, err = c.renew(ctx, granted.LeaseId)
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
			sent, err = c.renew(valid, lease.ID)
			cancel()
		}
		lease.end(fmt.Errorf("%w: %w", ErrLeaseLost, err))
	}()
	return lease, nil
}

// Revoke ends the lease, deletes its keys and releases its lock. After an error, the lease expires instead.
func (l *Lease) Revoke(ctx context.Context) error {
	l.end(context.Canceled)
	_, err := pb.NewLeaseServiceClient(channel{l.client}).Revoke(ctx, &pb.RevokeRequest{LeaseId: l.ID})
	if Info(err).GetReason() == "LEASE_NOT_FOUND" {
		return nil
	}
	return err
}

// Lock waits for an exclusive lock until ctx ends, and returns the new lease that holds the lock.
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
	return lease, nil
}

// acquire makes one lock request, and returns no fences if the store has dropped that request.
func (c *Client) acquire(ctx context.Context, name []byte, lease int64) ([]*pb.Fence, error) {
	key, state := []byte(rand.Text()), &pb.AcquireResponse{}
	request := &pb.AcquireRequest{Key: key, Owner: key, Names: [][]byte{name}, Carrier: &pb.AcquireRequest_LeaseId{LeaseId: lease}}
	err := c.retry(ctx, func(ctx context.Context, n *node, _ time.Duration) error {
		return receive(ctx, c, pb.NewLockServiceClient(n).Acquire, request, func(response *pb.AcquireResponse) bool {
			state = response
			return state.GetQueued() == nil
		})
	})
	if err != nil || state.GetGranted() == nil {
		return nil, err
	} else if confirmed, err := pb.NewLockServiceClient(channel{c}).Confirm(ctx, &pb.ConfirmRequest{Key: key}); !confirmed.GetHeld() {
		return nil, err
	}
	return state.GetGranted().Fences, nil
}

// renew returns when the successful keepalive was sent. A lasting stream would stay on a frozen node.
func (c *Client) renew(ctx context.Context, id int64) (sent time.Time, err error) {
	request, response := &pb.KeepAliveRequest{LeaseId: id}, &pb.KeepAliveResponse{}
	err = c.retry(ctx, func(ctx context.Context, n *node, timeout time.Duration) error {
		sent = time.Now()
		return c.invoke(ctx, n, timeout, pb.LeaseService_KeepAlive_FullMethodName, request, response)
	})
	if err == nil && response.TtlMs == 0 {
		err = fmt.Errorf("lease %d has expired or was revoked", id)
	}
	return sent, err
}

// channel carries the calls of generated stubs, and adds retries and request IDs.
type channel struct{ c *Client }

func (channel) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.ErrUnsupported
}

func (ch channel) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	ctx, cancel := limited(ctx)
	defer cancel()
	message := proto.Clone(request.(proto.Message)).ProtoReflect()
	send := func(ctx context.Context, n *node, timeout time.Duration) error {
		return ch.c.invoke(ctx, n, timeout, method, message.Interface(), response, options...)
	}
	field := message.Descriptor().Fields().ByName("identity")
	if field == nil { // only writes have a request ID
		return ch.c.retry(ctx, send)
	} else if message.Has(field) {
		return errors.New("the request has an Identity; omit it, because the client sets one")
	}
	for {
		s, id, err := ch.c.begin(ctx)
		if err != nil {
			return err
		}
		message.Mutable(field).Message().Interface().(*pb.Identity).Kind = &pb.Identity_Session{Session: id}
		unknown, expired := false, false
		err = ch.c.retry(ctx, func(ctx context.Context, n *node, timeout time.Duration) error {
			err := send(ctx, n, timeout)
			facts := Info(err).GetMetadata()
			expired = Info(err).GetReason() == "SESSION_EXPIRED"
			// NOT_APPLIED describes one attempt, but a replayed error is the stored result of all attempts.
			unknown = facts["replayed"] == "" && (unknown || facts["outcome"] != "NOT_APPLIED" && !expired)
			return err
		})
		ch.c.finish(s, id.Sequence, expired)
		if err != nil && unknown {
			return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
		} else if !expired { // otherwise no attempt was applied, and a new session can repeat the write
			return err
		}
	}
}

// begin returns the next request ID. It opens a session if necessary, and waits for room in its window.
func (c *Client) begin(ctx context.Context) (*session, *pb.SessionIdentity, error) {
	if err := enter(ctx, c.opening); err != nil {
		return nil, nil, err
	}
	defer func() { <-c.opening }()
	s := c.session.Load()
	if s == nil {
		opened, err := pb.NewSessionServiceClient(channel{c}).Open(ctx, &pb.OpenRequest{})
		if err != nil {
			return nil, nil, err
		}
		s = &session{id: opened.SessionId, firstUnacked: 1, window: make(chan struct{}, min(opened.Window, writesInFlight)), finished: map[int64]bool{}}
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
func (c *Client) retry(ctx context.Context, attempt func(context.Context, *node, time.Duration) error) (last error) {
	ctx, cancel := within(ctx, c.life)
	defer cancel()
	if c.config.Token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+c.config.Token)
	}
	for failures, timeouts := 0, 0; ctx.Err() == nil; failures++ {
		n, err := c.connect()
		if err != nil {
			return err
		}
		began, timeout := time.Now(), attemptTimeout<<min(timeouts/3, 3)
		if n.GetState() != connectivity.Ready || !n.verified.Load() { // a write is sent only to a node that has responded
			n.verified.Store(false) // a new connection may lead to another cluster, so concurrent calls must check it too
			err = c.invoke(ctx, n, timeout, pb.ClusterService_Status_FullMethodName, &pb.StatusRequest{}, &pb.StatusResponse{})
			n.verified.Store(err == nil)
		}
		if err == nil {
			err = attempt(ctx, n, timeout)
		}
		n.attempts.Done()
		code, reason := status.Code(err), Info(err).GetReason()
		interrupted := reason == "" && (code == codes.Canceled || code == codes.Internal) // a stream was silent or reset
		if code != codes.Unavailable && code != codes.DeadlineExceeded && reason != "OVERLOAD" && !interrupted {
			return err
		} else if time.Since(began) > callTimeout { // a stream has worked for a long time
			failures, timeouts = 0, 0
		}
		if code == codes.DeadlineExceeded {
			timeouts++
			c.leave(n, attemptTimeout)
		} else if ctx.Err() == nil {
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

// connect returns the current node, or else the next one. The caller must call attempts.Done.
func (c *Client) connect() (*node, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.node == nil {
		c.turn++
		endpoint, round := c.config.Endpoints[c.turn%len(c.config.Endpoints)], c.turn/len(c.config.Endpoints)
		dial := func(ctx context.Context, _ string) (net.Conn, error) {
			host, port, _ := net.SplitHostPort(endpoint)
			addresses, err := net.DefaultResolver.LookupHost(ctx, host)
			if err != nil {
				return nil, err
			}
			slices.Sort(addresses)
			return new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(addresses[round%len(addresses)], port))
		}
		security := insecure.NewCredentials()
		if c.config.TLS != nil {
			security = credentials.NewTLS(c.config.TLS)
		}
		// There is no retryPolicy, which would repeat writes unseen.
		conn, err := grpc.NewClient("passthrough:///"+endpoint, append([]grpc.DialOption{grpc.WithContextDialer(dial),
			grpc.WithTransportCredentials(security)}, c.config.DialOptions...)...)
		if err != nil {
			return nil, err
		}
		stay, left := context.WithCancel(c.life)
		n := &node{ClientConn: conn, since: time.Now(), left: left}
		context.AfterFunc(stay, func() { c.leave(n, 0); n.attempts.Wait(); conn.Close() })
		c.node = n
	}
	c.node.attempts.Add(1)
	return c.node, nil
}

// leave makes the next attempt use another node, unless the client has moved already, or has only just arrived.
func (c *Client) leave(n *node, shortestStay time.Duration) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.node == n && time.Since(n.since) >= shortestStay {
		c.node = nil
		n.left()
	}
}

func (c *Client) invoke(ctx context.Context, n *node, timeout time.Duration, method string, request, response any, options ...grpc.CallOption) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return cmp.Or(n.Invoke(ctx, method, request, response, options...), c.check(response))
}

// receive passes a stream's responses to isLast. A frozen node breaks no stream, so a missing heartbeat ends it.
func receive[Q, R any](ctx context.Context, c *Client,
	open func(context.Context, Q, ...grpc.CallOption) (grpc.ServerStreamingClient[R], error), request Q, isLast func(*R) bool) error {
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(ctx, "kvraft-heartbeats", c.id))
	defer cancel()
	interval := time.Second
	stream, err := open(ctx, request)
	for err == nil {
		var message *R
		silence := time.AfterFunc(interval+heartbeatGrace, cancel)
		message, err = stream.Recv()
		silence.Stop()
		if heartbeat := any(message).(interface{ GetHeartbeat() *pb.Heartbeat }).GetHeartbeat(); heartbeat != nil {
			interval = time.Duration(heartbeat.IntervalMs) * time.Millisecond
		} else if err = cmp.Or(err, c.check(message)); err == nil && isLast(message) {
			return nil
		}
	}
	return err
}

// check stops the client if a response comes from another cluster than the first. The ID 0 means unknown.
func (c *Client) check(response any) error {
	id := response.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader().GetClusterId()
	if id != 0 && !c.clusterID.CompareAndSwap(0, id) && c.clusterID.Load() != id {
		c.stop(fmt.Errorf("the cluster ID changed from %x to %x: %w", c.clusterID.Load(), id, ErrClusterChanged))
		return context.Cause(c.life)
	}
	return nil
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

func enter(ctx context.Context, semaphore chan struct{}) error {
	select {
	case semaphore <- struct{}{}:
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
