package main

import (
	"log"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// A store is one connection that makes the same three calls in its own API. Writes return the key's
// new revision, and get is linearizable.
type store interface {
	put(key, value []byte) uint64
	compareAndSet(key, value []byte, revision uint64) (uint64, bool)
	get(key []byte) []byte
}

var stores = map[string]func(endpoint string) store{
	"kvraft":   func(endpoint string) store { return kvraft{connect(endpoint)} },
	"etcd":     func(endpoint string) store { return etcd{connect(endpoint)} },
	"clientv3": newEtcdClient,
}

func connect(endpoint string) *grpc.ClientConn {
	return must(grpc.NewClient(
		"passthrough:///"+endpoint,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithNoProxy(),
	))
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

// keyValue encodes the two fields with which the write requests of both stores begin.
func keyValue(key, value []byte) message {
	return message{}.withBytes(1, key).withBytes(2, value)
}

// kvraft uses the field numbers of protos/kvraft/v1.
type kvraft struct{ *grpc.ClientConn }

func (s kvraft) put(key, value []byte) uint64 {
	entry := call(s.ClientConn, "/kvraft.v1.KVService/Put", keyValue(key, value)).bytes(2)
	return entry.number(4)
}

func (s kvraft) compareAndSet(key, value []byte, revision uint64) (uint64, bool) {
	expect := message{}.withNumber(4, revision)
	reply := call(s.ClientConn, "/kvraft.v1.KVService/CompareAndSet", keyValue(key, value).withBytes(3, expect))
	succeeded, entry := reply.number(2) == 1, reply.bytes(3)
	return entry.number(4), succeeded
}

func (s kvraft) get(key []byte) []byte {
	entry := call(s.ClientConn, "/kvraft.v1.KVService/Get", message{}.withBytes(1, key)).bytes(2)
	return entry.bytes(2)
}

// etcd uses the field numbers of protos/kvraft/etcd.
type etcd struct{ *grpc.ClientConn }

func (s etcd) put(key, value []byte) uint64 {
	header := call(s.ClientConn, "/etcdserverpb.KV/Put", keyValue(key, value)).bytes(1)
	return header.number(3)
}

func (s etcd) compareAndSet(key, value []byte, revision uint64) (uint64, bool) {
	const modRevision = 2 // a value of Compare.target
	compare := message{}.withNumber(2, modRevision).withBytes(3, key).withNumber(6, revision)
	put := message{}.withBytes(2, keyValue(key, value))
	reply := call(s.ClientConn, "/etcdserverpb.KV/Txn", message{}.withBytes(1, compare).withBytes(2, put))
	header, succeeded := reply.bytes(1), reply.number(2) == 1
	return header.number(3), succeeded
}

func (s etcd) get(key []byte) []byte {
	entry := call(s.ClientConn, "/etcdserverpb.KV/Range", message{}.withBytes(1, key)).bytes(2)
	return entry.bytes(5)
}
