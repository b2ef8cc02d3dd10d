package main

import (
	"context"
	"fmt"
	"log"
	"strconv"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const concurrentPuts = 500

var (
	watchCount int
	// rounds counts the calls of putWatched, each of which causes one event for every watch.
	rounds int
	// events counts the events that arrived in order, and wrongEvents all others.
	events, wrongEvents atomic.Int64
)

func watchedKey(number int) string { return fmt.Sprintf("watched/%07d/key", number) }

// openWatches opens watches of keys, prefixes and ranges in turn. No two of them overlap.
func openWatches(r request) response {
	watchCount = r.Count
	clients := connectMany(r.Clients, endpoints[r.Node])
	each(r.Count, r.Clients, func(number int) {
		folder := fmt.Sprintf("watched/%07d/", number)
		key, options := watchedKey(number), []clientv3.OpOption{clientv3.WithCreatedNotify()}
		switch number % 3 {
		case 1:
			key, options = folder, append(options, clientv3.WithPrefix())
		case 2:
			key, options = folder+"a", append(options, clientv3.WithRange(folder+"m"))
		}
		responses := clients[number%r.Clients].Watch(context.Background(), key, options...)
		if first := <-responses; !first.Created || first.Err() != nil {
			log.Fatalf("cannot open watch %d: %v", number, first.Err())
		}
		go checkEvents(watchedKey(number), responses)
	})
	return response{}
}

// watch returns the responses of a key's watch, once the node has created it.
func watch(client *clientv3.Client, key string) clientv3.WatchChan {
	responses := client.Watch(context.Background(), key, clientv3.WithCreatedNotify())
	if first := <-responses; !first.Created || first.Err() != nil {
		log.Fatalf("cannot watch %s: %v", key, first.Err())
	}
	return responses
}

// checkEvents expects the number of each round as the key's next value.
func checkEvents(key string, responses clientv3.WatchChan) {
	round := 1
	for reply := range responses {
		for _, event := range reply.Events {
			if string(event.Kv.Key) == key && string(event.Kv.Value) == strconv.Itoa(round) {
				events.Add(1)
				round++
			} else {
				wrongEvents.Add(1)
			}
		}
	}
}

// putUnwatched writes keys that lie between the watched ones.
func putUnwatched(r request) response {
	each(r.Count, r.Callers, func(number int) {
		key := fmt.Sprintf("watched/%07d-", number*7919%watchCount)
		must(do(nodeClients()[r.Node], clientv3.OpPut(key, value), callTimeout))
	})
	return response{}
}

// putWatched writes every watched key once, with a batch of keys in each revision.
func putWatched(r request) response {
	rounds++
	revisions := (watchCount + r.Batch - 1) / r.Batch
	each(revisions, max(concurrentPuts/r.Batch, 1), func(first int) {
		var puts []clientv3.Op
		for number := first; number < watchCount; number += revisions {
			puts = append(puts, clientv3.OpPut(watchedKey(number), strconv.Itoa(rounds)))
		}
		must(do(nodeClients()[r.Node], clientv3.OpTxn(nil, puts, nil), callTimeout))
	})
	return response{"revisions": revisions}
}

// awaitEvents waits until every watch has received all its events, or until the timeout.
func awaitEvents(r request) response {
	due, end := int64(rounds*watchCount), time.Now().Add(seconds(r.Timeout))
	for events.Load() < due && time.Now().Before(end) {
		time.Sleep(10 * time.Millisecond)
	}
	return response{"missed": due - events.Load() + wrongEvents.Load()}
}
