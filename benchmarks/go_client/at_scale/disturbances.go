package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A disturbance is a heavy load. It runs until the context ends, ignores errors, and returns the
// number of its operations that have succeeded.
type disturbance func(ctx context.Context) int64

// disturbances has the functions that prepare each load. Node is the leader, and Scale multiplies
// the numbers of keys, callers and streams.
var disturbances = map[string]func(request) disturbance{
	"write flood":    writeFlood,
	"read flood":     readFlood,
	"large lists":    largeLists,
	"large delete":   largeDelete,
	"large values":   largeValues,
	"leaked streams": leakedStreams,
	"backup":         backups,
	"slow follower":  backlogForFollower,
}

var prepared []disturbance

func prepareDisturbance(r request) response {
	prepared = append(prepared, disturbances[r.Name](r))
	return response{}
}

// disturb runs the prepared loads together.
func disturb(r request) response {
	ctx, cancel := context.WithTimeout(context.Background(), seconds(r.Seconds))
	defer cancel()
	succeeded := make([]int64, len(prepared))
	each(len(prepared), len(prepared), func(number int) { succeeded[number] = prepared[number](ctx) })
	<-ctx.Done()
	return response{"succeeded": succeeded}
}

func (r request) scaled(count int) int { return max(int(float64(count)*r.Scale), 1) }

// fill writes keys with a common prefix, in transactions of at most 512 KiB.
func fill(r request, prefix string, keys, valueBytes int) {
	content, batch := strings.Repeat("v", valueBytes), min(125, (512<<10)/valueBytes)
	each((keys+batch-1)/batch, 4, func(number int) {
		var puts []clientv3.Op
		for key := number * batch; key < min((number+1)*batch, keys); key++ {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%07d", prefix, key), content))
		}
		must(do(nodeClients()[r.Node], clientv3.OpTxn(nil, puts, nil), callTimeout))
	})
}

// repeat lets each caller call again as soon as its last call has ended, or soon after an error.
func repeat(ctx context.Context, callers int, call func(caller int) error) int64 {
	var succeeded atomic.Int64
	each(callers, callers, func(caller int) {
		for ctx.Err() == nil {
			if call(caller) == nil {
				succeeded.Add(1)
			} else {
				time.Sleep(100 * time.Millisecond)
			}
		}
	})
	return succeeded.Load()
}

// writeFlood has 4,000 callers that put at all nodes.
func writeFlood(r request) disturbance {
	clients := writers()
	return func(ctx context.Context) int64 {
		return repeat(ctx, r.scaled(4_000), func(caller int) error {
			_, err := clients[caller%writeClients].Put(ctx, fmt.Sprintf("written/%04d", caller), value)
			return err
		})
	}
}

// readFlood has 48 clients with 16 callers each, which read a folder of 150 keys at all nodes. Half
// of the callers ask for serializable reads.
func readFlood(r request) disturbance {
	fill(r, "read/", 150, 64)
	clients := connectMany(r.scaled(48), endpoints...)
	return func(ctx context.Context) int64 {
		return repeat(ctx, 16*len(clients), func(caller int) error {
			options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithSerializable()}
			_, err := clients[caller/16].Get(ctx, "read/", options[:1+caller%2]...)
			return err
		})
	}
}

// largeLists has 12 clients that list 20 MB at all nodes.
func largeLists(r request) disturbance {
	fill(r, "listed/", r.scaled(5_000), 4_000)
	clients := connectMany(r.scaled(12), endpoints...)
	return func(ctx context.Context) int64 {
		return repeat(ctx, len(clients), func(caller int) error {
			_, err := clients[caller].Get(ctx, "listed/", clientv3.WithPrefix())
			return err
		})
	}
}

// largeDelete deletes 60,000 keys with one call, after a quarter of the time. It counts the keys.
func largeDelete(r request) disturbance {
	fill(r, "deleted/", r.scaled(60_000), 16)
	return func(ctx context.Context) int64 {
		time.Sleep(seconds(r.Seconds / 4))
		return repeatUntilDone(ctx, func() (int64, error) {
			reply, err := nodeClients()[r.Node].Delete(ctx, "deleted/", clientv3.WithPrefix())
			if err != nil {
				return 0, err
			}
			return reply.Deleted, nil
		})
	}
}

// repeatUntilDone returns the result of the first call that succeeds, or 0.
func repeatUntilDone(ctx context.Context, call func() (int64, error)) (result int64) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	repeat(ctx, 1, func(int) (err error) {
		if result, err = call(); err == nil {
			stop()
		}
		return err
	})
	return result
}

// largeValues puts 500 KB once a second to a key that 150 clients of all nodes watch. It counts the
// events.
func largeValues(r request) disturbance {
	var received atomic.Int64
	for number := range r.scaled(150) {
		responses := watch(connect(endpoints[number%len(endpoints)]), "large")
		go func() {
			for reply := range responses {
				received.Add(int64(len(reply.Events)))
			}
		}()
	}
	content := strings.Repeat("v", 500_000)
	return func(ctx context.Context) int64 {
		paced(ctx, 1, func(int) { nodeClients()[r.Node].Put(ctx, "large", content) })
		return received.Load()
	}
}

// leakedStreams opens up to 25,000 watch streams on one connection to the leader, and closes none.
func leakedStreams(r request) disturbance {
	watching := pb.NewWatchClient(connect(endpoints[r.Node]).ActiveConnection())
	creation := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("leaked")}}}
	return func(ctx context.Context) int64 {
		var opened atomic.Int64
		each(r.scaled(25_000), 64, func(int) {
			if stream, err := watching.Watch(ctx); err == nil && stream.Send(creation) == nil {
				if reply, err := stream.Recv(); err == nil && !reply.Canceled {
					opened.Add(1)
				}
			}
		})
		return opened.Load()
	}
}

// backups downloads one backup after another from the leader, whose store has at least 20 MB.
func backups(r request) disturbance {
	fill(r, "saved/", r.scaled(20_000), 1_000)
	client := connect(endpoints[r.Node])
	return func(ctx context.Context) int64 {
		return repeat(ctx, 1, func(int) error {
			reply, err := client.SnapshotWithVersion(ctx)
			if err == nil {
				defer reply.Snapshot.Close()
				_, err = io.Copy(io.Discard, reply.Snapshot)
			}
			return err
		})
	}
}

// backlogForFollower writes 12 MB at once, which a follower with a slow link has to catch up on.
func backlogForFollower(r request) disturbance {
	client, content := connect(endpoints[r.Node]), strings.Repeat("v", 100_000)
	return func(ctx context.Context) int64 {
		var written atomic.Int64
		each(r.scaled(120), 120, func(number int) {
			written.Add(repeatUntilDone(ctx, func() (int64, error) {
				if _, err := client.Put(ctx, fmt.Sprintf("backlog/%03d", number), content); err != nil {
					return 0, err
				}
				return 1, nil
			}))
		})
		return written.Load()
	}
}
