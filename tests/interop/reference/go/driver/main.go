// Driver runs the commands of tests/interop/reference/client.py on the reference client.
package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"example.com/seats/kv"
	pb "example.com/seats/kvraft/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

type settings struct {
	Endpoints                        []string
	CA, Cert, Key, ServerName, Token string
	WithoutRequestIDs                bool
}

type command struct {
	Call, Lease, Copies        int
	Action, Name               string
	Message                    []byte
	TimeoutMs, CancelMs, TtlMs time.Duration
}

type event map[string]any

var (
	client *kv.Client
	leases sync.Map
	output sync.Mutex
)

func main() {
	var given settings
	must(0, json.Unmarshal([]byte(os.Args[1]), &given))
	config := kv.Config{Endpoints: given.Endpoints, Token: given.Token}
	if given.CA != "" {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: given.ServerName}
		config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(given.CA)))
	}
	if given.Cert != "" {
		config.TLS.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(given.Cert, given.Key))}
	}
	if given.WithoutRequestIDs {
		config.DialOptions = []grpc.DialOption{grpc.WithUnaryInterceptor(removeRequestID)}
	}
	client = must(kv.New(config))
	defer client.Close()
	for input := json.NewDecoder(os.Stdin); ; {
		var next command
		if err := input.Decode(&next); err == io.EOF {
			return
		} else {
			must(0, err)
		}
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), next.TimeoutMs*time.Millisecond)
			defer cancel()
			if next.CancelMs > 0 {
				time.AfterFunc(next.CancelMs*time.Millisecond, cancel)
			}
			if err := run(ctx, next); err != nil {
				report(next, failure(err))
			}
		}()
	}
}

func removeRequestID(ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	message := request.(proto.Message).ProtoReflect()
	if field := message.Descriptor().Fields().ByName("identity"); field != nil {
		message.Clear(field)
	}
	return invoke(ctx, method, request, response, conn, options...)
}

func run(ctx context.Context, c command) error {
	switch c.Action {
	case "Get":
		return unary(ctx, c, client.Get, &pb.GetRequest{})
	case "Put":
		return unary(ctx, c, client.Put, &pb.PutRequest{})
	case "CompareAndSet":
		return unary(ctx, c, client.CompareAndSet, &pb.CompareAndSetRequest{})
	case "Update":
		return unary(ctx, c, client.Update, &pb.UpdateRequest{})
	case "Txn":
		return unary(ctx, c, client.Txn, &pb.TxnRequest{})
	case "Unencodable":
		set := &pb.Action_JsonSet{JsonSet: &pb.JsonSet{Pointer: "/\xc3", Value: "1"}}
		_, err := client.Update(ctx, &pb.UpdateRequest{Key: []byte("k"), Actions: []*pb.Action{{Kind: set}}})
		return err
	case "Watch":
		request := &pb.WatchRequest{}
		must(0, proto.Unmarshal(c.Message, request))
		return client.Watch(ctx, request, func(change *pb.Event) error { return respond(c, change) })
	case "Revoke":
		lease, _ := leases.LoadAndDelete(c.Lease)
		if err := lease.(*kv.Lease).Revoke(ctx); err != nil {
			return err
		}
		return respond(c, &pb.RevokeResponse{})
	}
	var lease *kv.Lease
	var err error
	if c.Action == "Lock" {
		lease, err = client.Lock(ctx, c.Name, c.TtlMs*time.Millisecond)
	} else {
		lease, err = client.Lease(ctx, c.TtlMs*time.Millisecond)
	}
	if err != nil {
		return err
	}
	leases.Store(c.Call, lease)
	respond(c, &pb.Granted{LeaseId: lease.ID, Fences: lease.Fences})
	<-lease.Alive.Done()
	return context.Cause(lease.Alive)
}

func unary[Q, R proto.Message](ctx context.Context, c command, method func(context.Context, Q, ...grpc.CallOption) (R, error), request Q) error {
	must(0, proto.Unmarshal(c.Message, request))
	responses, failures := make([]R, c.Copies), make([]error, c.Copies)
	var copies sync.WaitGroup
	for n := range c.Copies {
		copies.Go(func() { responses[n], failures[n] = method(ctx, request) })
	}
	copies.Wait()
	if err := cmp.Or(failures...); err != nil {
		return err
	}
	return respond(c, responses[0])
}

func respond(c command, message proto.Message) error {
	return report(c, event{"message": must(proto.Marshal(message))})
}

func failure(err error) event {
	reason := kv.Info(err).GetReason()
	if errors.Is(err, kv.ErrClusterChanged) {
		reason = "CLUSTER_CHANGED"
	} else if errors.Is(err, kv.ErrLeaseLost) {
		reason = "LEASE_LOST"
	}
	return event{"error": err.Error(), "reason": reason, "unknown": errors.Is(err, kv.ErrOutcomeUnknown)}
}

func report(c command, e event) error {
	output.Lock()
	defer output.Unlock()
	e["call"] = c.Call
	return json.NewEncoder(os.Stdout).Encode(e)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
