package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"
)

// A minimal HTTP/2 client that counts response bytes and discards them. grpc-go spends about 300 ms
// allocating memory for a 100 MB response, which is longer than either server takes to send it.

const (
	drainWindow = 8 << 20
	frameData   = 0
	frameHead   = 1
	frameReset  = 3
	frameGoAway = 7
	endStream   = 1
	endHeaders  = 4
)

func frame(kind, flags byte, stream uint32, payload []byte) []byte {
	f := make([]byte, 9, 9+len(payload))
	f[0], f[1], f[2] = byte(len(payload)>>16), byte(len(payload)>>8), byte(len(payload))
	f[3], f[4] = kind, flags
	binary.BigEndian.PutUint32(f[5:], stream)
	return append(f, payload...)
}

func number(value uint32) []byte { return binary.BigEndian.AppendUint32(nil, value) }

// drainOnce reads all keys under --prefix on a new connection and returns the response size.
func drainOnce() (int64, error) {
	conn, err := net.Dial("tcp", *endpoint)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	if _, err := conn.Write(drainRequest()); err != nil {
		return 0, err
	}
	in := bufio.NewReaderSize(conn, 256<<10)
	var got, size int64
	var unacked uint32
	for {
		var head [9]byte
		if _, err := io.ReadFull(in, head[:]); err != nil {
			return got, err
		}
		length := int(head[0])<<16 | int(head[1])<<8 | int(head[2])
		kind, flags := head[3], head[4]
		switch {
		case kind == frameReset || kind == frameGoAway:
			return got, fmt.Errorf("the server aborted the response after %d of %d bytes", got, size)
		case kind == frameData:
			if got == 0 {
				prefix, err := in.Peek(5)
				if err != nil {
					return 0, err
				}
				size = 5 + int64(binary.BigEndian.Uint32(prefix[1:]))
			}
			got += int64(length)
			unacked += uint32(length)
		case kind == frameHead && flags&endStream != 0:
			if got == 0 || got != size {
				return got, fmt.Errorf("expected a response of %d bytes, got %d", size, got)
			}
			return got, nil
		}
		if _, err := in.Discard(length); err != nil {
			return got, err
		}
		if unacked >= drainWindow/4 {
			updates := append(frame(8, 0, 0, number(unacked)), frame(8, 0, 1, number(unacked))...)
			if _, err := conn.Write(updates); err != nil {
				return got, err
			}
			unacked = 0
		}
	}
}

func drainRequest() []byte {
	end := []byte(*prefix)
	end[len(end)-1]++
	request, err := proto.Marshal(&pb.RangeRequest{Key: []byte(*prefix), RangeEnd: end})
	fail(err)
	var block bytes.Buffer
	headers := hpack.NewEncoder(&block)
	for _, field := range [][2]string{
		{":method", "POST"}, {":scheme", "http"}, {":path", "/etcdserverpb.KV/Range"},
		{":authority", *endpoint}, {"content-type", "application/grpc"}, {"te", "trailers"},
	} {
		fail(headers.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]}))
	}
	all := []byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
	window := append([]byte{0, 4}, number(drainWindow)...)
	all = append(all, frame(4, 0, 0, window)...)
	all = append(all, frame(8, 0, 0, number(drainWindow))...)
	all = append(all, frame(frameHead, endHeaders, 1, block.Bytes())...)
	body := append([]byte{0}, number(uint32(len(request)))...)
	return append(all, frame(frameData, endStream, 1, append(body, request...))...)
}
