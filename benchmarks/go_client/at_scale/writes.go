package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"
)

const (
	writtenKeys  = 1_000
	writeClients = 16
	callBytes    = 24 << 10 // a waiting call, with its goroutine's stack and room for garbage
)

// outcomes holds the latencies of puts. A failed put has timed out, or has any other error.
type outcomes struct{ completed, refused, failed samples }

func (o *outcomes) put(client *clientv3.Client, number int, timeout float64) {
	began := time.Now()
	_, err := do(client, clientv3.OpPut(fmt.Sprintf("written/%04d", number%writtenKeys), value), seconds(timeout))
	o.add(time.Since(began), err)
}

func (o *outcomes) add(took time.Duration, err error) {
	switch {
	case err == nil:
		o.completed.add(took)
	case errors.Is(err, rpctypes.ErrTooManyRequests) || grpcstatus.Code(err) == codes.ResourceExhausted:
		o.refused.add(took)
	default:
		o.failed.add(took)
	}
}

func (o *outcomes) summary() response {
	return response{"completed": o.completed.summary(), "refused": o.refused.summary(), "failed": o.failed.summary()}
}

// paced starts calls at a fixed rate, whatever their latency, until the context ends. It then waits
// for the calls. Goroutines are reused, because growing a new stack costs as much as a call.
func paced(ctx context.Context, rate float64, call func(number int)) {
	var running sync.WaitGroup
	idle := make(chan int)
	for began, started := time.Now(), 0; ctx.Err() == nil; time.Sleep(time.Millisecond) {
		for due := int(time.Since(began).Seconds() * rate); started < due; started++ {
			select {
			case idle <- started:
			default:
				first := started
				running.Go(func() {
					call(first)
					for number := range idle {
						call(number)
					}
				})
			}
		}
	}
	close(idle)
	running.Wait()
}

var writer struct {
	outcomes
	stop    context.CancelFunc
	running sync.WaitGroup
}

// startWriter starts puts at a steady rate to all nodes.
func startWriter(r request) response {
	ctx, stop := context.WithCancel(context.Background())
	client := connect(endpoints...)
	writer.stop = stop
	writer.running.Go(func() {
		paced(ctx, r.Rate, func(number int) { writer.put(client, number, r.Timeout) })
	})
	return response{}
}

func stopWriter(request) response {
	writer.stop()
	writer.running.Wait()
	return writer.summary()
}

// writers spread their calls over all nodes, as clientv3 does by default.
var writers = sync.OnceValue(func() []*clientv3.Client { return connectMany(writeClients, endpoints...) })

// saturate lets each caller send its next put as soon as the last one has ended.
func saturate(r request) response {
	var puts outcomes
	var sent atomic.Int64
	clients, began := writers(), time.Now()
	each(r.Callers, r.Callers, func(caller int) {
		for time.Since(began) < seconds(r.Seconds) {
			puts.put(clients[caller%writeClients], int(sent.Add(1)), r.Timeout)
		}
	})
	summary := puts.summary()
	summary["seconds"] = time.Since(began).Seconds()
	return summary
}

// reserve maps the heap in advance, and keeps it mapped. In a virtual machine, the page faults of a
// growing heap stall the program for seconds, so that its calls time out while the nodes are idle.
func reserve(size int) {
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(int64(size + 256<<20))
	pages := make([]byte, size)
	for at := 0; at < size; at += os.Getpagesize() {
		pages[at] = 1
	}
	runtime.GC()
}

// offer sends puts at a fixed rate. It returns how many completed before the load ended, and the
// latency of one further put every 100 ms after that.
func offer(r request) response {
	var puts outcomes
	var inTime int
	var after []float64
	clients := writers()
	reserve(int(r.Rate * min(r.Seconds, r.Timeout) * callBytes))
	ctx, cancel := context.WithTimeout(context.Background(), seconds(r.Seconds))
	defer cancel()
	var probing sync.WaitGroup
	probing.Go(func() {
		<-ctx.Done()
		inTime = puts.completed.count()
		after = probe(clients[0], r.Count, r.Timeout)
	})
	paced(ctx, r.Rate, func(number int) { puts.put(clients[number%writeClients], number, r.Timeout) })
	probing.Wait()
	summary := puts.summary()
	summary["in_time"], summary["after_ms"] = inTime, after
	return summary
}

// probe returns the latencies of puts that start 100 ms apart. A failure counts as the timeout.
func probe(client *clientv3.Client, count int, timeout float64) []float64 {
	latencies := make([]float64, count)
	var running sync.WaitGroup
	began := time.Now()
	for number := range latencies {
		time.Sleep(time.Until(began.Add(time.Duration(number) * 100 * time.Millisecond)))
		running.Go(func() {
			var put outcomes
			put.put(client, number, timeout)
			latencies[number] = append(put.completed.ms, timeout*1e3)[0]
		})
	}
	running.Wait()
	return latencies
}
