// Command go_client drives kvraft or etcd with grpc-go. Each caller has its own connection and its
// own key, and always has one unary call in flight.
//
//	go_client kvraft|etcd|clientv3 cas|put|steady|read|mixed|range|lock CALLERS ENDPOINTS
//
// The first argument selects the API and the library. The range and lock workloads need clientv3,
// and only clientv3 accepts several endpoints, which it uses in turn. In the steady workload, each
// caller starts five puts per second.
//
// The program follows the protocol of python_client.py: it prints a line when it is ready, reads
// lines with a warm-up time and a measuring time in seconds, and responds to each with one line of
// JSON. A failed call, a failed comparison or a wrong value ends the program with status 1.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"
)

const usage = "usage: go_client kvraft|etcd|clientv3 cas|put|steady|read|mixed|range|lock CALLERS ENDPOINTS"

const steadyPeriod = 200 * time.Millisecond

// padding extends a counter of 16 digits to the value size of the Python callers, 256 bytes.
var padding = bytes.Repeat([]byte("v"), 240)

var workloads = map[string]func(*caller){
	"cas":    (*caller).compareAndSet,
	"put":    (*caller).put,
	"steady": (*caller).put,
	"lock":   func(c *caller) { c.store.(*etcdClient).lockAndUnlock() },
	"read":   (*caller).read,
	"mixed":  (*caller).putOrRead,
	"range":  func(c *caller) { c.store.(*etcdClient).readRange() },
}

// A caller is the only writer of its key, so it knows the key's value and revision.
type caller struct {
	store      store
	key, value []byte
	revision   uint64
	writes     int
	isPutNext  bool
}

func newCaller(store store, number int) *caller {
	c := &caller{store: store, key: fmt.Appendf(nil, "go/%011d", number)}
	c.put()
	return c
}

func (c *caller) put() {
	c.nextValue()
	c.revision = c.store.put(c.key, c.value)
}

func (c *caller) putOrRead() {
	if c.isPutNext = !c.isPutNext; c.isPutNext {
		c.read()
	} else {
		c.put()
	}
}

func (c *caller) nextValue() {
	c.writes++
	c.value = fmt.Appendf(nil, "%016d%s", c.writes, padding)
}

func (c *caller) compareAndSet() {
	c.nextValue()
	revision, succeeded := c.store.compareAndSet(c.key, c.value, c.revision)
	if !succeeded || revision <= c.revision {
		log.Fatalf("unexpected conflict on %s, which has only one writer", c.key)
	}
	c.revision = revision
}

func (c *caller) read() {
	if !bytes.Equal(c.store.get(c.key), c.value) {
		log.Fatalf("unexpected value of %s, which has only one writer", c.key)
	}
}

// measure returns the latencies, in milliseconds, of the operations that finish after the warm-up
// and within the measuring time. With a period, the callers take evenly spaced turns in it.
func measure(
	callers []*caller, operation func(*caller), period, warmUp, duration time.Duration,
) []float64 {
	started := time.Now()
	begin := started.Add(warmUp)
	end := begin.Add(duration)
	latencies := make([][]float64, len(callers))
	var running sync.WaitGroup
	for number, c := range callers {
		running.Go(func() {
			turn := started.Add(period * time.Duration(number) / time.Duration(len(callers)))
			for ; turn.Before(end) && time.Now().Before(end); turn = turn.Add(period) {
				time.Sleep(time.Until(turn))
				sent := time.Now()
				operation(c)
				done := time.Now()
				if done.After(begin) && done.Before(end) {
					latencies[number] = append(latencies[number], done.Sub(sent).Seconds()*1e3)
				}
			}
		})
	}
	running.Wait()
	return append([]float64{}, slices.Concat(latencies...)...) // JSON would show nil as null
}

func seconds(count float64) time.Duration {
	return time.Duration(count * float64(time.Second))
}

func respond(message any) {
	if err := json.NewEncoder(os.Stdout).Encode(message); err != nil {
		log.Fatal(err)
	}
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("go_client: ")
	if len(os.Args) != 5 {
		log.Fatal(usage)
	}
	open, operation := stores[os.Args[1]], workloads[os.Args[2]]
	count, err := strconv.Atoi(os.Args[3])
	isRange := os.Args[2] == "range"
	isSupported := os.Args[1] == "clientv3" || !(isRange || os.Args[2] == "lock")
	if open == nil || operation == nil || err != nil || count < 1 || !isSupported {
		log.Fatal(usage)
	}
	var period time.Duration
	if os.Args[2] == "steady" {
		period = steadyPeriod
	}
	callers := make([]*caller, count)
	var connecting sync.WaitGroup
	for number := range callers {
		connecting.Go(func() { callers[number] = newCaller(open(os.Args[4]), number) })
	}
	connecting.Wait()
	if isRange {
		callers[0].store.(*etcdClient).fillRange(callers[0].value)
	}
	respond("ready")
	for {
		var warmUp, duration float64
		if _, err := fmt.Scanln(&warmUp, &duration); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			log.Fatalf("cannot read the warm-up time and the measuring time: %v", err)
		}
		latencies := measure(callers, operation, period, seconds(warmUp), seconds(duration))
		respond(map[string]any{"seconds": duration, "took_ms": latencies})
	}
}
