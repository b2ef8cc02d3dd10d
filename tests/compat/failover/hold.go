package main

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	leasedKey = "held/key"
	heldLock  = "held/lock"
)

func isAlive(session *concurrency.Session) bool { return session.Ctx().Err() == nil }

// hold attaches a key to a lease, takes a lock, and returns once the contender waits for that lock.
// The returned function releases the lock, and returns the result of each check.
func hold(holder, contender *clientv3.Client, ttlSeconds int) func() map[string]bool {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	open := func(client *clientv3.Client) *concurrency.Session {
		return must(concurrency.NewSession(client, concurrency.WithTTL(ttlSeconds)))
	}
	lease, holding, waiting := open(holder), open(holder), open(contender)
	must(holder.Put(ctx, leasedKey, "", clientv3.WithLease(lease.Lease())))
	lock := concurrency.NewMutex(holding, heldLock)
	must(0, lock.Lock(ctx))
	acquired := make(chan error, 1)
	go func() { acquired <- concurrency.NewMutex(waiting, heldLock).Lock(ctx) }()
	for must(holder.Get(ctx, heldLock, clientv3.WithPrefix())).Count < 2 {
		time.Sleep(10 * time.Millisecond)
	}

	return func() map[string]bool {
		defer cancel()
		keys := must(holder.Get(ctx, leasedKey)).Kvs
		isOwner := must(holder.Txn(ctx).If(lock.IsOwner()).Commit()).Succeeded
		held := map[string]bool{
			"lease kept":       isAlive(lease) && len(keys) == 1 && keys[0].Lease == int64(lease.Lease()),
			"lock kept":        isAlive(holding) && isOwner,
			"contender waited": len(acquired) == 0,
		}
		must(0, lock.Unlock(ctx))
		held["contender acquired"] = <-acquired == nil && isAlive(waiting)
		return held
	}
}
