package main

import (
	"context"
	"log"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const delayedKey = "delayed"

// measureDelay puts one key at a steady rate, and measures the time from the start of each put until
// each watch of that key has its event. The watches are spread over clients of the nodes in Nodes.
func measureDelay(r request) response {
	var delays samples
	var following sync.WaitGroup
	puts, epoch := max(int(r.Rate*r.Seconds), 1), time.Now()
	clients := connectMany(r.Clients, r.endpoints()...)
	ctx, cancel := context.WithTimeout(context.Background(), seconds(r.Seconds+r.Timeout))
	defer cancel()
	for number := range r.Count {
		responses := clients[number%r.Clients].Watch(ctx, delayedKey, clientv3.WithCreatedNotify())
		if first := <-responses; !first.Created || first.Err() != nil {
			log.Fatalf("cannot open watch %d: %v", number, first.Err())
		}
		following.Go(func() {
			received := 0
			for reply := range responses {
				for _, event := range reply.Events {
					sent := must(strconv.ParseInt(string(event.Kv.Value), 10, 64))
					delays.add(time.Since(epoch) - time.Duration(sent))
				}
				if received += len(reply.Events); received >= puts {
					return
				}
			}
		})
	}
	began := time.Now()
	for number := range puts {
		time.Sleep(time.Until(began.Add(seconds(float64(number) / r.Rate))))
		following.Go(func() {
			sent := strconv.FormatInt(int64(time.Since(epoch)), 10)
			must(do(nodeClients()[r.Node], clientv3.OpPut(delayedKey, sent), callTimeout))
		})
	}
	following.Wait()
	for _, client := range clients {
		client.Close()
	}
	summary := delays.summary()
	summary["missed"] = puts*r.Count - delays.count()
	return summary
}
