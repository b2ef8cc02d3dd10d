package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
)

const (
	rangePrefix = "range/"
	rangeKeys   = 10_000
	txnPuts     = 125
)

// etcdClient uses etcd's own client library, and works with both servers.
type etcdClient struct {
	client *clientv3.Client
	mutex  *concurrency.Mutex
}

func newEtcdClient(endpoints string) store {
	options := []grpc.DialOption{grpc.WithNoProxy()}
	config := clientv3.Config{Endpoints: strings.Split(endpoints, ","), DialOptions: options}
	return &etcdClient{client: must(clientv3.New(secured(config)))}
}

func (s *etcdClient) do(operation clientv3.Op) clientv3.OpResponse {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return must(s.client.Do(ctx, operation))
}

func (s *etcdClient) put(key, value []byte) uint64 {
	return uint64(s.do(clientv3.OpPut(string(key), string(value))).Put().Header.Revision)
}

func (s *etcdClient) compareAndSet(key, value []byte, revision uint64) (uint64, bool) {
	compare := clientv3.Compare(clientv3.ModRevision(string(key)), "=", int64(revision))
	put := clientv3.OpPut(string(key), string(value))
	reply := s.do(clientv3.OpTxn([]clientv3.Cmp{compare}, []clientv3.Op{put}, nil)).Txn()
	return uint64(reply.Header.Revision), reply.Succeeded
}

func (s *etcdClient) get(key []byte) []byte {
	for _, entry := range s.do(clientv3.OpGet(string(key))).Get().Kvs {
		return entry.Value
	}
	return nil
}

// lockAndUnlock competes for a lock that all callers of this process share.
func (s *etcdClient) lockAndUnlock() {
	if s.mutex == nil {
		session := must(concurrency.NewSession(s.client))
		s.mutex = concurrency.NewMutex(session, fmt.Sprint("lock/", os.Getpid()))
	}
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	for _, step := range []func(context.Context) error{s.mutex.Lock, s.mutex.Unlock} {
		if err := step(ctx); err != nil {
			log.Fatal(err)
		}
	}
}

// fillRange writes the keys that readRange expects.
func (s *etcdClient) fillRange(value []byte) {
	for first := 0; first < rangeKeys; first += txnPuts {
		puts := make([]clientv3.Op, txnPuts)
		for n := range puts {
			puts[n] = clientv3.OpPut(fmt.Sprintf("%s%08d", rangePrefix, first+n), string(value))
		}
		s.do(clientv3.OpTxn(nil, puts, nil))
	}
}

func (s *etcdClient) readRange() {
	reply := s.do(clientv3.OpGet(rangePrefix, clientv3.WithPrefix())).Get()
	if len(reply.Kvs) != rangeKeys || reply.More {
		log.Fatalf("the range has %d keys, expected %d", len(reply.Kvs), rangeKeys)
	}
}
