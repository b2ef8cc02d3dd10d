package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// A bystander is a well-behaved client of one node. It holds a lease and a lock, and watches a key
// that it writes at a steady rate.
type bystander struct {
	session *concurrency.Session
	lock    *concurrency.Mutex
	stop    context.CancelFunc
	writing sync.WaitGroup
	puts    outcomes
	// written and seen have the revisions of the acknowledged puts and of the events as their keys.
	written, seen sync.Map
}

var bystanders []*bystander

func startBystander(r request) response {
	client, key := connect(endpoints[r.Node]), fmt.Sprintf("bystander/%d", r.Node)
	ctx, stop := context.WithCancel(context.Background())
	b := &bystander{session: must(concurrency.NewSession(client, concurrency.WithTTL(int(r.TTL)))), stop: stop}
	b.lock = concurrency.NewMutex(b.session, key+"/lock")
	must(0, b.lock.Lock(ctx))
	responses := watch(client, key)
	go func() {
		for reply := range responses {
			for _, event := range reply.Events {
				b.seen.Store(event.Kv.ModRevision, true)
			}
		}
	}()
	b.writing.Go(func() {
		paced(ctx, r.Rate, func(int) {
			began := time.Now()
			reply, err := do(client, clientv3.OpPut(key, value), seconds(r.Timeout))
			b.puts.add(time.Since(began), err)
			if err == nil {
				b.written.Store(reply.Put().Header.Revision, true)
			}
		})
	})
	bystanders = append(bystanders, b)
	return response{}
}

func (b *bystander) missedEvents() (count int) {
	for revision := range b.written.Range {
		if _, found := b.seen.Load(revision); !found {
			count++
		}
	}
	return count
}

// stopBystanders returns what all bystanders have lost. A write is late if it has neither succeeded
// nor been refused within Seconds. An event counts as missed after Timeout.
func stopBystanders(r request) response {
	var leases, locks, missed, late, completed, refused int
	longest := 0.0
	for _, b := range bystanders {
		b.stop()
	}
	for _, b := range bystanders {
		b.writing.Wait()
		for end := time.Now().Add(seconds(r.Timeout)); b.missedEvents() > 0 && time.Now().Before(end); {
			time.Sleep(10 * time.Millisecond)
		}
		missed += b.missedEvents()
		select {
		case <-b.session.Done():
			leases++
		default:
		}
		if must(do(nodeClients()[r.Node], clientv3.OpGet(b.lock.Key()), callTimeout)).Get().Count == 0 {
			locks++
		}
		answered := slices.Concat(b.puts.completed.ms, b.puts.refused.ms)
		longest = slices.Max(slices.Concat(answered, b.puts.failed.ms, []float64{longest}))
		late += b.puts.failed.count() + len(slices.DeleteFunc(answered, func(ms float64) bool { return ms <= r.Seconds*1e3 }))
		completed, refused = completed+b.puts.completed.count(), refused+b.puts.refused.count()
	}
	return response{
		"leases": leases, "locks": locks, "missed": missed, "late": late,
		"completed": completed, "refused": refused, "longest_ms": longest,
	}
}
