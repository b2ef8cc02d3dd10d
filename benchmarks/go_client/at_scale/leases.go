package main

import (
	"context"
	"fmt"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const leasedPrefix = "leased/"

var (
	leaseCount int64
	// abandoned counts the leases whose holder was told that they had ended.
	renewals, abandoned atomic.Int64
)

// grantLeases grants leases with one key each, and keeps them alive until the program ends.
func grantLeases(r request) response {
	leaseCount = int64(r.Count)
	clients := connectMany(r.Clients, endpoints...)
	each(r.Count, setupCallers, func(number int) {
		client := clients[number%r.Clients]
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		lease := must(client.Grant(ctx, r.TTL))
		responses := must(client.KeepAlive(context.Background(), lease.ID))
		go func() {
			for range responses {
				renewals.Add(1)
			}
			abandoned.Add(1)
		}()
		must(client.Put(ctx, fmt.Sprintf("%s%07d", leasedPrefix, number), "", clientv3.WithLease(lease.ID)))
	})
	return response{}
}

func countRenewals(request) response {
	return response{"renewals": renewals.Load()}
}

// countLost counts the leases that have ended for the store, or else for their holders.
func countLost(r request) response {
	count := clientv3.OpGet(leasedPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	keys := must(do(nodeClients()[r.Node], count, callTimeout)).Get().Count
	return response{"lost": max(leaseCount-keys, abandoned.Load())}
}
