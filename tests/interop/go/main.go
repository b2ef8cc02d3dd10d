// Makes the calls of the tests with grpc-go. ../drivers.py describes the input and the output.
package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"log"
	"os"
	"path/filepath"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

type command struct {
	Action, Address, Certificates, Method, Kind string
	ServerName, ServiceConfig                   string
	Call, Timeout                               int
	Metadata                                    map[string]string
	Gzip                                        bool
	Message                                     []byte
}

type event map[string]any

// encoded passes on messages that the tests have already encoded.
type encoded struct{}

func (encoded) Name() string                        { return "proto" }
func (encoded) Marshal(message any) ([]byte, error) { return message.([]byte), nil }
func (encoded) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = append([]byte{}, data...)
	return nil
}

var (
	output     = json.NewEncoder(os.Stdout)
	outputLock sync.Mutex
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func report(call int, fields event) {
	outputLock.Lock()
	defer outputLock.Unlock()
	fields["call"] = call
	must(0, output.Encode(fields))
}

func connect(start command) *grpc.ClientConn {
	security := insecure.NewCredentials()
	if folder := start.Certificates; folder != "" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile(filepath.Join(folder, "ca.pem"))))
		own := must(tls.LoadX509KeyPair(
			filepath.Join(folder, "client.pem"), filepath.Join(folder, "client.key")))
		security = credentials.NewTLS(&tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}, ServerName: start.ServerName})
	}
	// grpc-go allows no shorter interval.
	pings := keepalive.ClientParameters{Time: 10 * time.Second, PermitWithoutStream: true}
	return must(grpc.NewClient(
		start.Address, grpc.WithTransportCredentials(security), grpc.WithKeepaliveParams(pings),
		grpc.WithDefaultServiceConfig(cmp.Or(start.ServiceConfig, "{}"))))
}

func finish(call int, headers metadata.MD, err error) {
	if err == io.EOF {
		err = nil
	}
	result := status.Convert(err)
	end := event{"code": result.Code(), "text": result.Message(), "cluster": headers.Get("kvraft-cluster")}
	if len(result.Proto().GetDetails()) > 0 {
		end["details"] = must(proto.Marshal(result.Proto()))
	}
	report(call, end)
}

// run makes one call. It takes the further commands of a bidirectional stream from `more`.
func run(ctx context.Context, channel *grpc.ClientConn, start command, more <-chan command) {
	ctx = metadata.NewOutgoingContext(ctx, metadata.New(start.Metadata))
	options := []grpc.CallOption{grpc.ForceCodec(encoded{}), grpc.WaitForReady(true)}
	if start.Gzip {
		options = append(options, grpc.UseCompressor(gzip.Name))
	}
	var reply []byte
	if start.Kind == "unary" {
		err := channel.Invoke(ctx, start.Method, start.Message, &reply, options...)
		if err == nil {
			report(start.Call, event{"message": reply})
		}
		finish(start.Call, nil, err)
		return
	}
	shape := grpc.StreamDesc{ServerStreams: true, ClientStreams: start.Kind == "bidirectional"}
	stream, err := channel.NewStream(ctx, &shape, start.Method, options...)
	if err != nil {
		finish(start.Call, nil, err)
		return
	}
	go send(stream, start.Message, more)
	for err = stream.RecvMsg(&reply); err == nil; err = stream.RecvMsg(&reply) {
		report(start.Call, event{"message": reply})
	}
	finish(start.Call, must(stream.Header()), err)
}

// send ignores errors, because RecvMsg reports the status of a failed stream.
func send(stream grpc.ClientStream, first []byte, more <-chan command) {
	_ = stream.SendMsg(first)
	for next := range more {
		if next.Action == "send" {
			_ = stream.SendMsg(next.Message)
		} else {
			_ = stream.CloseSend()
		}
	}
}

func main() {
	channels := map[string]*grpc.ClientConn{}
	cancels := map[int]context.CancelFunc{}
	queues := map[int]chan command{}
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var next command
		must(0, input.Decode(&next))
		switch next.Action {
		case "start":
			if channels[next.Address] == nil {
				channels[next.Address] = connect(next)
			}
			ctx, cancel := context.WithTimeout(context.Background(), time.Duration(next.Timeout)*time.Millisecond)
			cancels[next.Call], queues[next.Call] = cancel, make(chan command, 16)
			go run(ctx, channels[next.Address], next, queues[next.Call])
		case "cancel":
			cancels[next.Call]()
		default:
			queues[next.Call] <- next
		}
	}
}
