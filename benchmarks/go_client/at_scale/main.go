// Command at_scale puts the loads of `make scale` on three nodes of kvraft or etcd, through etcd's
// client library.
//
//	at_scale HOST:PORT...
//
// The program reads one JSON request per line, and responds to each with one line of JSON. Watches,
// leases and the steady writer continue between requests.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const callTimeout = 30 * time.Second

var (
	endpoints = os.Args[1:]
	value     = strings.Repeat("v", 256)
)

// A request names an action, which uses only some of the other fields.
type request struct {
	Action, Name                         string
	Node, Count, Clients, Callers, Batch int
	TTL                                  int64
	Rate, Scale, Seconds, Timeout        float64
	Nodes                                []int
}

func (r request) endpoints() (chosen []string) {
	for _, node := range r.Nodes {
		chosen = append(chosen, endpoints[node])
	}
	return chosen
}

type response map[string]any

var actions = map[string]func(request) response{
	"status":         status,
	"open_watches":   openWatches,
	"put_unwatched":  putUnwatched,
	"put_watched":    putWatched,
	"await_events":   awaitEvents,
	"measure_delay":  measureDelay,
	"grant_leases":   grantLeases,
	"move_holders":   moveHolders,
	"count_renewals": countRenewals,
	"count_lost":     countLost,
	"start_writer":   startWriter,
	"stop_writer":    stopWriter,
	"saturate":       saturate,
	"offer":          offer,

	"prepare_disturbance": prepareDisturbance,
	"disturb":             disturb,
	"start_bystander":     startBystander,
	"stop_bystanders":     stopBystanders,
}

// connect returns a client that reconnects promptly, so that gRPC's backoff is not measured.
func connect(addresses ...string) *clientv3.Client {
	delays := backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}
	options := []grpc.DialOption{
		grpc.WithNoProxy(),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: delays, MinConnectTimeout: 20 * time.Second}),
	}
	return must(clientv3.New(clientv3.Config{Endpoints: addresses, DialOptions: options, Logger: zap.NewNop()}))
}

func connectMany(count int, addresses ...string) []*clientv3.Client {
	clients := make([]*clientv3.Client, count)
	for number := range clients {
		clients[number] = connect(addresses...)
	}
	return clients
}

// nodeClients has one client for each node.
var nodeClients = sync.OnceValue(func() (clients []*clientv3.Client) {
	for _, endpoint := range endpoints {
		clients = append(clients, connect(endpoint))
	}
	return clients
})

// status returns the leader's position and term, as soon as a node reports that it is the leader.
func status(request) response {
	for end := time.Now().Add(callTimeout); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for node, client := range nodeClients() {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			reply, err := client.Status(ctx, endpoints[node])
			cancel()
			if err == nil && reply.Leader != 0 && reply.Leader == reply.Header.MemberId {
				return response{"leader": node, "term": reply.RaftTerm}
			}
		}
	}
	log.Fatalf("no node became the leader within %v", callTimeout)
	return nil
}

func do(client *clientv3.Client, operation clientv3.Op, timeout time.Duration) (clientv3.OpResponse, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return client.Do(ctx, operation)
}

// each calls work with the numbers below count, in as many goroutines as there are callers.
func each(count, callers int, work func(number int)) {
	var next atomic.Int64
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for number := int(next.Add(1)) - 1; number < count; number = int(next.Add(1)) - 1 {
				work(number)
			}
		})
	}
	running.Wait()
}

// samples collects durations from several goroutines.
type samples struct {
	mutex sync.Mutex
	ms    []float64
}

func (s *samples) add(took time.Duration) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.ms = append(s.ms, took.Seconds()*1e3)
}

func (s *samples) count() int {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return len(s.ms)
}

// summary must be called after the last add.
func (s *samples) summary() response {
	if len(s.ms) == 0 {
		return response{"count": 0, "p50_ms": 0, "p99_ms": 0}
	}
	slices.Sort(s.ms)
	return response{"count": len(s.ms), "p50_ms": s.ms[len(s.ms)/2], "p99_ms": s.ms[len(s.ms)*99/100]}
}

func seconds(count float64) time.Duration {
	return time.Duration(count * float64(time.Second))
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("at_scale: ")
	debug.SetGCPercent(400) // the program shares the processors with the nodes
	if len(endpoints) == 0 {
		log.Fatal("usage: at_scale HOST:PORT...")
	}
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	input.DisallowUnknownFields()
	for {
		var next request
		if err := input.Decode(&next); errors.Is(err, io.EOF) {
			return
		} else if err != nil || actions[next.Action] == nil {
			log.Fatalf("invalid request %+v: %v", next, err)
		}
		if err := output.Encode(actions[next.Action](next)); err != nil {
			log.Fatal(err)
		}
	}
}
