// Reads a few fields of large responses in place. Decoding every value would cost the generator more
// CPU time than the server needs to send it, and they share the host. Only the codec differs from
// etcd's client, so HTTP/2 flow control behaves the same.

package main

import (
	"errors"
	"math"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// A skimFunc takes the place of a response message. It is called for each top-level field.
type skimFunc func(r *skimmer, field protowire.Number, value int64)

// skimming holds the options of a call whose responses are skimFuncs.
var skimming = []grpc.CallOption{
	grpc.ForceCodecV2(skimCodec{}), grpc.MaxCallRecvMsgSize(math.MaxInt32), grpc.WaitForReady(true),
}

type skimCodec struct{}

func (skimCodec) Name() string { return "proto" }

func (skimCodec) Marshal(v any) (mem.BufferSlice, error) {
	data, err := proto.Marshal(v.(proto.Message))
	return mem.BufferSlice{mem.SliceBuffer(data)}, err
}

func (skimCodec) Unmarshal(data mem.BufferSlice, v any) error {
	r := skimmer{buffers: data}
	r.fields(int64(data.Len()), v.(skimFunc))
	return r.err
}

// A skimmer is a position in a message that is spread over several buffers.
type skimmer struct {
	current []byte
	buffers mem.BufferSlice
	offset  int64
	err     error
}

// fields visits the fields in the next size bytes. The value is a varint, or the size of a
// length-delimited field. Whatever visit does not read of such a field is skipped.
func (r *skimmer) fields(size int64, visit skimFunc) {
	for end := r.offset + size; r.offset < end && r.err == nil; {
		field, kind := protowire.DecodeTag(uint64(r.varint()))
		value := r.varint()
		next := r.offset
		if kind == protowire.BytesType {
			next += value
		} else if kind != protowire.VarintType {
			r.err = errors.New("a response has a field of an unexpected wire type")
		}
		visit(r, field, value)
		for r.offset < next && r.err == nil {
			r.take(next - r.offset)
		}
	}
}

// take consumes at most size bytes. It returns fewer at the end of a buffer.
func (r *skimmer) take(size int64) []byte {
	for len(r.current) == 0 {
		if len(r.buffers) == 0 {
			r.err = errors.New("a response is truncated")
			return []byte{0}
		}
		r.current, r.buffers = r.buffers[0].ReadOnlyData(), r.buffers[1:]
	}
	taken := r.current[:min(size, int64(len(r.current)))]
	r.current = r.current[len(taken):]
	r.offset += int64(len(taken))
	return taken
}

func (r *skimmer) varint() (value int64) {
	for shift := 0; ; shift += 7 {
		b := r.take(1)[0]
		value |= int64(b&0x7f) << shift
		if b < 0x80 {
			return value
		}
	}
}

// appendTo consumes size bytes and appends them to target.
func (r *skimmer) appendTo(target []byte, size int64) []byte {
	for end := r.offset + size; r.offset < end && r.err == nil; {
		target = append(target, r.take(end-r.offset)...)
	}
	return target
}
