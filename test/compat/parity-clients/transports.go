// The same operations over etcd's Go client and over the JSON gateway.
package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	tlsfiles "go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const (
	// With the defaults of the loopback interface, the kernel would absorb a slow reader's response.
	slowReadBufferBytes = 32 << 10
	slowSegmentBytes    = 1400

	retryPause = 250 * time.Millisecond
	// Some clients renew only after half of the TTL. The Go client renews after a third.
	gatewayRenewalShare = 0.56
)

type transport interface {
	put(ctx context.Context, key string, value []byte) (revision int64, err error)
	// Reads all keys under a prefix, linearizably.
	list(ctx context.Context, prefix string) (revision int64, err error)
	// Reconnects as needed, and returns only if the server cancels the watch.
	watch(prefix string, revision int64, onEvent func(key string, revision int64)) error
	// Returns only if the lease is lost.
	keepAlive(id clientv3.LeaseID, ttl time.Duration)
}

type grpcTransport struct{ *clientv3.Client }

func dialGRPC(p plan, s spec) grpcTransport {
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return s.dial(ctx, "tcp", address)
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   p.endpointsOf(s),
		TLS:         p.tlsConfig(),
		Token:       p.Token,
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	})
	check(err)
	return grpcTransport{client}
}

func (t grpcTransport) put(ctx context.Context, key string, value []byte) (int64, error) {
	response, err := t.Put(ctx, key, string(value))
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

func (t grpcTransport) list(ctx context.Context, prefix string) (int64, error) {
	response, err := t.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

func (t grpcTransport) watch(prefix string, revision int64, onEvent func(string, int64)) error {
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(revision)}
	for response := range t.Watch(context.Background(), prefix, options...) {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			onEvent(string(event.Kv.Key), event.Kv.ModRevision)
		}
	}
	return errors.New("the watch channel was closed")
}

func (t grpcTransport) keepAlive(id clientv3.LeaseID, _ time.Duration) {
	responses, err := t.KeepAlive(context.Background(), id)
	check(err)
	for range responses {
	}
}

// gatewayTransport uses one member until a request fails, and then the next one, as Patroni does.
type gatewayTransport struct {
	http      *http.Client
	endpoints []string
	token     string
	failovers atomic.Int64
}

type object = map[string]any

type gatewayResponse struct {
	Header struct {
		Revision int64 `json:",string"`
	}
	// Only in the messages of a stream.
	Result *struct {
		TTL      string
		Canceled bool
		Events   []struct {
			Kv struct {
				Key         []byte
				ModRevision int64 `json:"mod_revision,string"`
			}
		}
	}
}

func dialGateway(p plan, s spec) *gatewayTransport {
	pool := &http.Transport{TLSClientConfig: p.tlsConfig(), DialContext: s.dial, MaxIdleConnsPerHost: 64}
	return &gatewayTransport{http: &http.Client{Transport: pool}, endpoints: p.endpointsOf(s), token: p.Token}
}

// send passes the body of a successful response to read. A nil body makes it a GET request.
func (t *gatewayTransport) send(ctx context.Context, path string, body object, read func(io.Reader) error) (err error) {
	failovers := t.failovers.Load()
	defer func() {
		if err != nil {
			t.failovers.CompareAndSwap(failovers, failovers+1)
		}
	}()
	method, encoded := http.MethodGet, []byte(nil)
	if body != nil {
		method = http.MethodPost
		encoded, err = json.Marshal(body)
		check(err)
	}
	url := t.endpoints[int(failovers)%len(t.endpoints)] + path
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(encoded))
	check(err)
	if t.token != "" {
		request.Header.Set("Authorization", t.token)
	}
	response, err := t.http.Do(request)
	if err != nil {
		return errors.Unwrap(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(response.Body)
		return fmt.Errorf("HTTP %d: %.200s", response.StatusCode, text)
	}
	return read(response.Body)
}

func (t *gatewayTransport) call(ctx context.Context, path string, body object) (gatewayResponse, error) {
	var response gatewayResponse
	err := t.send(ctx, path, body, func(reader io.Reader) error {
		text, err := io.ReadAll(reader)
		if err != nil || body == nil {
			return err
		}
		return json.Unmarshal(text, &response)
	})
	return response, err
}

func (t *gatewayTransport) put(ctx context.Context, key string, value []byte) (int64, error) {
	response, err := t.call(ctx, "/v3/kv/put", object{"key": []byte(key), "value": value})
	return response.Header.Revision, err
}

func (t *gatewayTransport) list(ctx context.Context, prefix string) (int64, error) {
	response, err := t.call(ctx, "/v3/kv/range", prefixRange(prefix))
	return response.Header.Revision, err
}

func (t *gatewayTransport) watch(prefix string, revision int64, onEvent func(string, int64)) error {
	canceled := errors.New("the server canceled the watch")
	read := func(reader io.Reader) error {
		for decoder := json.NewDecoder(reader); ; {
			var message gatewayResponse
			if err := decoder.Decode(&message); err != nil || message.Result == nil {
				return err
			}
			if message.Result.Canceled {
				return canceled
			}
			for _, event := range message.Result.Events {
				onEvent(string(event.Kv.Key), event.Kv.ModRevision)
				revision = event.Kv.ModRevision + 1
			}
		}
	}
	for {
		request := prefixRange(prefix)
		request["start_revision"] = revision
		if t.send(context.Background(), "/v3/watch", object{"create_request": request}, read) == canceled {
			return canceled
		}
		time.Sleep(retryPause)
	}
}

func (t *gatewayTransport) keepAlive(id clientv3.LeaseID, ttl time.Duration) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), ttl/3)
		response, err := t.call(ctx, "/v3/lease/keepalive", object{"ID": strconv.FormatInt(int64(id), 10)})
		cancel()
		switch {
		case err != nil || response.Result == nil:
			time.Sleep(retryPause)
		case response.Result.TTL == "":
			return
		default:
			time.Sleep(time.Duration(float64(ttl) * gatewayRenewalShare))
		}
	}
}

func prefixRange(prefix string) object {
	return object{"key": []byte(prefix), "range_end": []byte(clientv3.GetPrefixRangeEnd(prefix))}
}

func (p plan) endpointsOf(s spec) (endpoints []string) {
	for _, member := range s.Members {
		endpoints = append(endpoints, p.Endpoints[member])
	}
	return endpoints
}

func (p plan) tlsConfig() *tls.Config {
	if p.TLS == nil {
		return nil
	}
	files := tlsfiles.TLSInfo{TrustedCAFile: p.TLS.TrustedFile, CertFile: p.TLS.CertFile, KeyFile: p.TLS.KeyFile}
	config, err := files.ClientConfig()
	check(err)
	return config
}

func (s spec) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if s.BytesPerSecond == 0 {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	dialer := net.Dialer{Control: func(_, _ string, socket syscall.RawConn) error {
		return socket.Control(func(fd uintptr) {
			check(syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, slowReadBufferBytes))
			check(syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, slowSegmentBytes))
		})
	}}
	connection, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return slowConnection{connection, s.BytesPerSecond}, nil
}

// Lets slow readers finish at full speed once the run has ended.
var isStopping atomic.Bool

type slowConnection struct {
	net.Conn
	bytesPerSecond int
}

func (c slowConnection) Read(buffer []byte) (int, error) {
	count, err := c.Conn.Read(buffer[:min(len(buffer), slowReadBufferBytes)])
	if !isStopping.Load() {
		time.Sleep(time.Duration(count) * time.Second / time.Duration(c.bytesPerSecond))
	}
	return count, err
}
