// This program works through etcd's Go client for longer than several logins last.
//
// Its arguments are an endpoint, a user, a password and a duration. It exits at the first failure,
// and otherwise prints the number of rounds and the number of logins.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func expect(watch clientv3.WatchChan, value string) {
	response := <-watch
	check(response.Err())
	if len(response.Events) != 1 || string(response.Events[0].Kv.Value) != value {
		log.Fatalf("expected one event with the value %s, got %v", value, response)
	}
}

func main() {
	var logins atomic.Int64
	count := func(ctx context.Context, method string, request, reply any, connection *grpc.ClientConn,
		invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		if strings.HasSuffix(method, "/Authenticate") {
			logins.Add(1)
		}
		return invoke(ctx, method, request, reply, connection, options...)
	}
	client := must(clientv3.New(clientv3.Config{
		Endpoints:   os.Args[1:2],
		Username:    os.Args[2],
		Password:    os.Args[3],
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(count)},
	}))
	ctx := context.Background()
	session := must(concurrency.NewSession(client, concurrency.WithTTL(10)))
	first := client.Watch(ctx, "app/counter")

	rounds := 0
	for end := time.Now().Add(must(time.ParseDuration(os.Args[4]))); time.Now().Before(end); rounds++ {
		value := fmt.Sprint(rounds)
		mutex := concurrency.NewMutex(session, "app/lock")
		check(mutex.Lock(ctx))
		put := must(client.Put(ctx, "app/counter", value, clientv3.WithLease(session.Lease())))
		// This watch joins the stream that the first watch has opened.
		brief, cancel := context.WithCancel(ctx)
		expect(client.Watch(brief, "app/counter", clientv3.WithRev(put.Header.Revision)), value)
		cancel()
		expect(first, value)
		must(client.Get(ctx, "app/counter"))
		check(mutex.Unlock(ctx))
		select {
		case <-session.Done():
			log.Fatal("the session has ended")
		case <-time.After(50 * time.Millisecond):
		}
	}
	check(session.Close())
	fmt.Println(rounds, logins.Load())
}
