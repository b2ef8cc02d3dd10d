package main

import (
	"context"
	"log"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

const callTimeout = 30 * time.Second

// A message is an encoded protobuf message. Addressing its fields by number avoids generated code.
type message []byte

func (m message) withBytes(field protowire.Number, value []byte) message {
	return protowire.AppendBytes(protowire.AppendTag(m, field, protowire.BytesType), value)
}

func (m message) withNumber(field protowire.Number, value uint64) message {
	return protowire.AppendVarint(protowire.AppendTag(m, field, protowire.VarintType), value)
}

// bytes returns a field of bytes or a nested message, or nil if the field is absent.
func (m message) bytes(field protowire.Number) message {
	value, _ := protowire.ConsumeBytes(m.find(field))
	return value
}

// number returns an integer or a Boolean field, or 0 if the field is absent.
func (m message) number(field protowire.Number) uint64 {
	value, _ := protowire.ConsumeVarint(m.find(field))
	return value
}

// find returns the encoded value of a field, or nil if the field is absent.
func (m message) find(field protowire.Number) []byte {
	for len(m) > 0 {
		number, _, length := protowire.ConsumeField(m)
		if length < 0 {
			log.Fatalf("malformed reply: %v", protowire.ParseError(length))
		}
		if number == field {
			return m[protowire.SizeTag(number):length]
		}
		m = m[length:]
	}
	return nil
}

// call makes a unary call. Both messages pass through gRPC's standard codec as the unknown fields
// of an empty message.
func call(connection *grpc.ClientConn, method string, request message) message {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	var sent, received emptypb.Empty
	sent.ProtoReflect().SetUnknown([]byte(request))
	if err := connection.Invoke(ctx, method, &sent, &received); err != nil {
		log.Fatalf("%s failed: %v", method, err)
	}
	return message(received.ProtoReflect().GetUnknown())
}
