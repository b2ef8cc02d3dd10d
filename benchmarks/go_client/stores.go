package main

import "google.golang.org/grpc"

// A store makes the same three calls in its own API. Writes return the key's new revision, and get
// is linearizable.
type store interface {
	put(to *grpc.ClientConn, key, value []byte) uint64
	compareAndSet(to *grpc.ClientConn, key, value []byte, revision uint64) (uint64, bool)
	get(from *grpc.ClientConn, key []byte) []byte
}

var stores = map[string]store{"kvraft": kvraft{}, "etcd": etcd{}}

// keyValue encodes the two fields with which the write requests of both stores begin.
func keyValue(key, value []byte) message {
	return message{}.withBytes(1, key).withBytes(2, value)
}

// kvraft uses the field numbers of protos/kvraft/v1.
type kvraft struct{}

func (kvraft) put(to *grpc.ClientConn, key, value []byte) uint64 {
	entry := call(to, "/kvraft.v1.KVService/Put", keyValue(key, value)).bytes(2)
	return entry.number(4)
}

func (kvraft) compareAndSet(to *grpc.ClientConn, key, value []byte, revision uint64) (uint64, bool) {
	expect := message{}.withNumber(4, revision)
	reply := call(to, "/kvraft.v1.KVService/CompareAndSet", keyValue(key, value).withBytes(3, expect))
	succeeded, entry := reply.number(2) == 1, reply.bytes(3)
	return entry.number(4), succeeded
}

func (kvraft) get(from *grpc.ClientConn, key []byte) []byte {
	entry := call(from, "/kvraft.v1.KVService/Get", message{}.withBytes(1, key)).bytes(2)
	return entry.bytes(2)
}

// etcd uses the field numbers of benchmarks/peers/etcd.proto.
type etcd struct{}

func (etcd) put(to *grpc.ClientConn, key, value []byte) uint64 {
	header := call(to, "/etcdserverpb.KV/Put", keyValue(key, value)).bytes(1)
	return header.number(3)
}

func (etcd) compareAndSet(to *grpc.ClientConn, key, value []byte, revision uint64) (uint64, bool) {
	const modRevision = 2 // a value of Compare.target
	compare := message{}.withNumber(2, modRevision).withBytes(3, key).withNumber(6, revision)
	put := message{}.withBytes(2, keyValue(key, value))
	reply := call(to, "/etcdserverpb.KV/Txn", message{}.withBytes(1, compare).withBytes(2, put))
	header, succeeded := reply.bytes(1), reply.number(2) == 1
	return header.number(3), succeeded
}

func (etcd) get(from *grpc.ClientConn, key []byte) []byte {
	entry := call(from, "/etcdserverpb.KV/Range", message{}.withBytes(1, key)).bytes(2)
	return entry.bytes(5)
}
