// This program counts, locks and watches through etcd's Go client while a test restarts nodes.
//
// Each argument gets a client of its own. If the argument is a single endpoint, every call of that
// client belongs to one node. An argument can also list several endpoints, separated by commas.
// A line on standard input starts a burst of writes, which the program confirms with a line. At the
// end of the input, the program prints everything that it has observed as JSON.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	prefix     = "watched/"
	counterKey = prefix + "counter"
	blindKey   = prefix + "blind"
	endKey     = prefix + "end"

	writersPerNode = 3
	pause          = 300 * time.Millisecond
	burstWrites    = 150
	callTimeout    = 30 * time.Second
	waitTimeout    = 5 * time.Minute
	leaseSeconds   = 120
)

var (
	caFile      = flag.String("ca", "", "the CA of the nodes, which turns TLS on")
	certFile    = flag.String("cert", "", "the client's certificate")
	keyFile     = flag.String("key", "", "the key of that certificate")
	holdSeconds = flag.Int("hold", 0, "also hold a lease and a lock with this TTL for the whole run")
)

// A call is one request and its result. Times are seconds since the epoch.
type call struct {
	Kind  string  `json:"kind"`
	Node  int     `json:"node"`
	Start float64 `json:"start"`
	End   float64 `json:"end"`
	Error string  `json:"error"`
	// Value is the unique value of a write, and Revision is 0 unless the write was acknowledged.
	Value    string `json:"value"`
	Revision int64  `json:"revision"`
}

type event struct {
	Key      string `json:"key"`
	Value    string `json:"value"`
	Revision int64  `json:"revision"`
	Version  int64  `json:"version"`
}

type report struct {
	Calls   []call    `json:"calls"`
	Watches [][]event `json:"watches"`
	Stored  []event   `json:"stored"`
	// Overlaps has the kind of each lock that was acquired while another client held it.
	Overlaps []string `json:"overlaps"`
	// Held has the results of the checks of hold.
	Held map[string]bool `json:"held"`
}

type run struct {
	mutex sync.Mutex
	report
	ids       atomic.Int64
	burstLeft atomic.Int64
	isOver    atomic.Bool
}

func now() float64 { return float64(time.Now().UnixMicro()) / 1e6 }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// record makes a call, and returns whether it has succeeded.
func (r *run) record(made call, timeout time.Duration, do func(context.Context, *call) error) bool {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	made.Start = now()
	err := do(ctx, &made)
	made.End = now()
	if err != nil {
		made.Error = err.Error()
	}
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.Calls = append(r.Calls, made)
	return err == nil
}

// rest pauses between calls, except during a burst.
func (r *run) rest() {
	for end := time.Now().Add(pause); r.burstLeft.Load() <= 0 && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}
}

// increment reads the counter, and raises it by a transaction unless it has changed since.
func (r *run) increment(node int, client *clientv3.Client) {
	count, revision := 0, int64(0)
	read := func(ctx context.Context, _ *call) error {
		response, err := client.Get(ctx, counterKey)
		if err == nil && len(response.Kvs) > 0 {
			count = must(strconv.Atoi(strings.Fields(string(response.Kvs[0].Value))[0]))
			revision = response.Kvs[0].ModRevision
		}
		return err
	}
	if !r.record(call{Kind: "get", Node: node}, callTimeout, read) {
		return
	}
	value := fmt.Sprintf("%d %d", count+1, r.ids.Add(1))
	write := func(ctx context.Context, made *call) error {
		unchanged := clientv3.Compare(clientv3.ModRevision(counterKey), "=", revision)
		response, err := client.Txn(ctx).If(unchanged).Then(clientv3.OpPut(counterKey, value)).Commit()
		if err == nil && response.Succeeded {
			made.Revision = response.Header.Revision
		}
		return err
	}
	r.record(call{Kind: "txn", Node: node, Value: value}, callTimeout, write)
}

// put writes without a condition, so that a second application would show in the history.
func (r *run) put(node int, client *clientv3.Client) {
	value := strconv.FormatInt(r.ids.Add(1), 10)
	write := func(ctx context.Context, made *call) error {
		response, err := client.Put(ctx, blindKey, value)
		if err == nil {
			made.Revision = response.Header.Revision
		}
		return err
	}
	r.record(call{Kind: "put", Node: node, Value: value}, callTimeout, write)
	r.burstLeft.Add(-1)
}

// exclude holds a lock for a while, and counts its holders in this process.
func (r *run) exclude(kind string, node int, holders *atomic.Int64, take, free func(context.Context) error) {
	if !r.record(call{Kind: kind, Node: node}, waitTimeout, func(ctx context.Context, _ *call) error { return take(ctx) }) {
		return
	}
	if holders.Add(1) != 1 {
		r.mutex.Lock()
		r.Overlaps = append(r.Overlaps, kind)
		r.mutex.Unlock()
	}
	time.Sleep(pause)
	holders.Add(-1)
	r.record(call{Kind: "release", Node: node}, callTimeout, func(ctx context.Context, _ *call) error { return free(ctx) })
}

// watch returns the events up to the write of endKey. The client resumes the watch by itself.
func watch(client *clientv3.Client) (events []event) {
	for response := range client.Watch(context.Background(), prefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
		if response.Err() != nil {
			log.Fatal("the watch has failed: ", response.Err())
		}
		for _, each := range response.Events {
			kv := each.Kv
			if string(kv.Key) == endKey {
				return events
			}
			events = append(events, event{string(kv.Key), string(kv.Value), kv.ModRevision, kv.Version})
		}
	}
	log.Fatal("the watch was closed")
	return nil
}

func connect(endpoints string) *clientv3.Client {
	// gRPC's own delays would keep a client away from its restarted node for many seconds.
	soon := backoff.Config{BaseDelay: pause, Multiplier: 1, MaxDelay: pause}
	redial := grpc.WithConnectParams(grpc.ConnectParams{Backoff: soon, MinConnectTimeout: callTimeout})
	config := clientv3.Config{Endpoints: strings.Split(endpoints, ","), Logger: zap.NewNop(), DialOptions: []grpc.DialOption{redial}}
	if *caFile != "" {
		own := must(tls.LoadX509KeyPair(*certFile, *keyFile))
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{own}}
		config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(*caFile)))
	}
	return must(clientv3.New(config))
}

// work starts the workers of one node. The holders are those of the mutex and of the election.
func (r *run) work(workers *sync.WaitGroup, node int, client *clientv3.Client, holders *[2]atomic.Int64) {
	session := must(concurrency.NewSession(client, concurrency.WithTTL(leaseSeconds)))
	mutex, election := concurrency.NewMutex(session, "mutex"), concurrency.NewElection(session, "election")
	campaign := func(ctx context.Context) error { return election.Campaign(ctx, strconv.Itoa(node)) }
	repeat := func(step, last func()) {
		workers.Go(func() {
			for !r.isOver.Load() {
				step()
				r.rest()
			}
			last()
		})
	}
	repeat(func() { r.increment(node, client) }, func() {})
	for range writersPerNode {
		repeat(func() { r.put(node, client) }, func() {})
	}
	// A failed call may leave its key in the queue, where it would block the other clients.
	leave := func(name string) func() {
		return func() { must(client.Delete(context.Background(), fmt.Sprintf("%s/%x", name, session.Lease()))) }
	}
	repeat(func() { r.exclude("mutex", node, &holders[0], mutex.Lock, mutex.Unlock) }, leave("mutex"))
	repeat(func() { r.exclude("election", node, &holders[1], campaign, election.Resign) }, leave("election"))
}

func main() {
	flag.Parse()
	r := &run{report: report{Watches: make([][]event, flag.NArg()), Overlaps: []string{}}}
	var workers, watchers sync.WaitGroup
	var holders [2]atomic.Int64
	var client *clientv3.Client
	for node, endpoints := range flag.Args() {
		own := connect(endpoints)
		watchers.Go(func() { r.Watches[node] = watch(own) })
		r.work(&workers, node, own, &holders)
		client = own
	}
	release := func() map[string]bool { return nil }
	if *holdSeconds > 0 {
		release = hold(client, connect(flag.Arg(0)), *holdSeconds)
	}
	fmt.Println("started")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		r.burstLeft.Store(burstWrites)
		for r.burstLeft.Load() > burstWrites*3/4 {
			time.Sleep(time.Millisecond)
		}
		fmt.Println("bursting")
	}
	r.isOver.Store(true)
	workers.Wait()
	r.Held = release()
	for _, kv := range must(client.Get(context.Background(), prefix, clientv3.WithPrefix())).Kvs {
		r.Stored = append(r.Stored, event{string(kv.Key), string(kv.Value), kv.ModRevision, kv.Version})
	}
	must(client.Put(context.Background(), endKey, ""))
	watchers.Wait()
	os.Stdout.Write(must(json.Marshal(r.report)))
}
