// Seats books a seat, charges a balance, writes under a lock, and then prints these changes from a watch.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"example.com/seats/kv"
	pb "example.com/seats/kvraft/v1"
)

// book gives an unsold seat to a customer.
func book(ctx context.Context, c *kv.Client, seat, customer string) bool {
	request := &pb.CompareAndSetRequest{Key: []byte(seat), Value: []byte(customer), Expect: &pb.Expect{Absent: new(true)}}
	return must(c.CompareAndSet(ctx, request)).Succeeded
}

// withdraw subtracts an amount if the balance covers it.
func withdraw(ctx context.Context, c *kv.Client, account string, amount int64) bool {
	covered := &pb.Clause{
		Key:      []byte(account),
		Target:   pb.Target_TARGET_NUMBER,
		Operator: pb.Operator_OPERATOR_GREATER_OR_EQUAL,
		Operands: []*pb.Literal{{Value: &pb.Literal_Integer{Integer: amount}}},
	}
	response, err := c.Update(ctx, &pb.UpdateRequest{
		Key:       []byte(account),
		Actions:   []*pb.Action{{Kind: &pb.Action_Add{Add: -amount}}},
		Condition: &pb.Condition{Kind: &pb.Condition_Clause{Clause: covered}},
	})
	if errors.Is(err, kv.ErrOutcomeUnknown) {
		log.Fatalf("check %s before you withdraw again: %v", account, err)
	}
	return must(response, err).Unmet == nil
}

func main() {
	ctx, c := context.Background(), must(kv.New(configuration()))
	defer c.Close()
	show := "shows/" + rand.Text() + "/"
	opened := must(c.Put(ctx, &pb.PutRequest{Key: []byte(show + "balance"), Value: []byte("100")}))
	fmt.Println("booked:", book(ctx, c, show+"14C", "alice"), book(ctx, c, show+"14C", "bob"))
	fmt.Println("paid:", withdraw(ctx, c, show+"balance", 75), withdraw(ctx, c, show+"balance", 75))

	lock := must(c.Lock(ctx, show+"report", 10*time.Second))
	must(c.Put(lock.Alive, &pb.PutRequest{Key: []byte(show + "report"), Value: []byte("done"), Fences: lock.Fences}))
	if err := lock.Revoke(ctx); err != nil {
		log.Print("the lock stays held until its lease expires: ", err)
	}

	finished := errors.New("finished")
	changes := &pb.WatchRequest{Target: &pb.WatchRequest_Prefix{Prefix: []byte(show)}, StartRevision: new(opened.Header.Revision + 1)}
	err := c.Watch(ctx, changes, func(event *pb.Event) error {
		name := strings.TrimPrefix(string(event.Entry.Key), show)
		if fmt.Printf("changed: %s=%s\n", name, event.Entry.Value); name == "report" {
			return finished
		}
		return nil
	})
	if err != finished {
		log.Fatal(err)
	}
}

// configuration reads the variables of the kvraft command, and KVRAFT_TLS_SERVER_NAME.
func configuration() kv.Config {
	endpoints := cmp.Or(os.Getenv("KVRAFT_ENDPOINTS"), "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")
	config := kv.Config{Endpoints: strings.Fields(strings.ReplaceAll(endpoints, ",", " ")), Token: os.Getenv("KVRAFT_TOKEN")}
	if file := os.Getenv("KVRAFT_TOKEN_FILE"); file != "" {
		config.Token = strings.TrimSpace(string(must(os.ReadFile(file))))
	}
	if ca := os.Getenv("KVRAFT_TLS_CA"); ca != "" {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: os.Getenv("KVRAFT_TLS_SERVER_NAME")}
		if !config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(ca))) {
			log.Fatalf("%s has no PEM certificate", ca)
		}
		if cert := os.Getenv("KVRAFT_TLS_CERT"); cert != "" {
			config.TLS.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(cert, os.Getenv("KVRAFT_TLS_KEY")))}
		}
	}
	return config
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
