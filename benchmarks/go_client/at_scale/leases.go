package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	leasedPrefix  = "leased/"
	grantCallers  = 256
	grantAttempts = 3
)

var (
	leaseCount   int64
	leaseHolders []*clientv3.Client
	// abandoned counts the leases whose holder was told that they had ended.
	renewals, abandoned atomic.Int64
)

// grantLeases grants leases with one key each, and keeps them alive until the program ends.
func grantLeases(r request) response {
	leaseCount = int64(r.Count)
	leaseHolders = connectMany(r.Clients, r.endpoints()...)
	granter := nodeClients()[r.Node]
	puts := make([]clientv3.Op, r.Count)
	each(r.Count, grantCallers, func(number int) {
		lease := grant(granter, r.TTL)
		responses := must(leaseHolders[number%r.Clients].KeepAlive(context.Background(), lease.ID))
		go func() {
			for range responses {
				renewals.Add(1)
			}
			abandoned.Add(1)
		}()
		puts[number] = clientv3.OpPut(fmt.Sprintf("%s%07d", leasedPrefix, number), "", clientv3.WithLease(lease.ID))
	})
	batches := slices.Collect(slices.Chunk(puts, 100))
	each(len(batches), 4, func(number int) {
		if _, err := do(granter, clientv3.OpTxn(nil, batches[number], nil), callTimeout); err != nil {
			for _, put := range batches[number] { // a lease that is already lost fails the whole batch
				if _, err := do(granter, put, callTimeout); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
					must(0, err)
				}
			}
		}
	})
	return response{}
}

// grant tries again after a failure, because only the leases that were granted are measured.
func grant(client *clientv3.Client, ttl int64) *clientv3.LeaseGrantResponse {
	for attempt := 1; ; attempt++ {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		lease, err := client.Grant(ctx, ttl)
		cancel()
		if err == nil || attempt == grantAttempts {
			return must(lease, err)
		}
	}
}

// moveHolders gives the clients of the leases other nodes.
func moveHolders(r request) response {
	for _, client := range leaseHolders {
		client.SetEndpoints(r.endpoints()...)
	}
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
