// This program writes, watches and asks for the status through etcd's Go client 3.5.0.
//
// Its argument is an endpoint. It prints the value that the watch has received.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	client := must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:]}))
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var revision int64
	for round := 0; round < 300; round++ { // the deadlines overflow the table of headers
		revision = must(client.Put(ctx, "key", fmt.Sprint(round))).Header.Revision
	}
	must(client.Status(ctx, os.Args[1]))
	response := <-client.Watch(ctx, "key", clientv3.WithRev(revision))
	fmt.Print(string(must(response.Events, response.Err())[0].Kv.Value))
}
