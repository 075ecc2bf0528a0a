// Command load generates the workloads that etcd's benchmark tool lacks, using etcd's Go client.
// Most subcommands print one line of JSON.
//
//	txn      compare mod_revision and put, which is how Kubernetes updates an object
//	fill     bulk load in transactions of 100 puts, writing each key --rounds times
//	range    read all keys under --prefix --total times, without decoding the responses
//	drain    like range, with a minimal HTTP/2 client (drain.go)
//	count    like range, with count_only
//	put      put random keys for --seconds, to measure latency during background work
//	pauses   report the maximum read latency on demand (pauses.go)
//	paced    open-loop puts through one client of all endpoints (paced.go)
//	renew    keep --total leases alive from one client (renew.go)
//	connect  open --rate TLS connections per second (connect.go)
//	usage    run a command, and report its CPU time and peak RSS (usage.go)
//	application  use the client library as an application would (application.go)
//	idle, behind, replay, expire     watch and lease workloads (watch.go)
//	enable-auth, login, login-flood  authentication workloads (login.go)
//	kube-update, kube-list           the traffic of Kubernetes API servers (kubernetes.go)
//	kube-mix                         their writes at fixed rates (mix.go)
//	pods, list-pods, sustained       the same without pauses, with compactions and lists (sustained.go)
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

var (
	endpoint = flag.String("endpoint", "127.0.0.1:2379", "comma-separated; each connection uses one endpoint")
	clients  = flag.Int("clients", 100, "goroutines")
	conns    = flag.Int("conns", 10, "connections")
	total    = flag.Int("total", 10000, "requests")
	keys     = flag.Int("keys", 1000, "size of the key space")
	rounds   = flag.Int("rounds", 1, "fill: number of writes per key")
	valSize  = flag.Int("val-size", 256, "value size in bytes")
	prefix   = flag.String("prefix", "/registry/fill/", "range, drain, count, kube-*: key prefix")
	seconds  = flag.Float64("seconds", 5, "put, kube-*: duration in seconds")
	streams  = flag.Int("streams", 1000, "idle: number of watch streams")
	pause    = flag.Duration("pause", 100*time.Millisecond, "behind: delay after each response")
	ttl      = flag.Int64("ttl", 20, "expire, renew: lease TTL in seconds")
	rate     = flag.Int("rate", 1000, "connect, login-flood, sustained, paced: operations per second")
	timeout  = flag.Duration("timeout", 2*time.Second, "paced: deadline of each request")
	listing  = flag.Bool("lists", false, "sustained: list all objects concurrently")
	cacert   = flag.String("cacert", "", "CA certificate file; enables TLS")
	cert     = flag.String("cert", "", "client certificate file")
	key      = flag.String("key", "", "client key file")
	user     = flag.String("user", "", "name:password")
	lease    = flag.Int64("lease", 0, "fill: ID of the lease to attach the keys to")
	revision = flag.Int64("revision", 0, "application: the revision at which a watch starts")
	scatter  = flag.Bool("scatter", false, "fill: write the keys in random order, in 50 directories")
	prevKV   = flag.Bool("prev-kv", false, "kube-update: the watchers ask for previous values")
	pids     = flag.String("pids", "", "kube-*: comma-separated server processes whose CPU time is reported")
)

func main() {
	kind := os.Args[1]
	if kind == "usage" {
		usage(os.Args[2:])
		return
	}
	os.Args = append(os.Args[:1], os.Args[2:]...)
	flag.Parse()
	if kind == "connect" {
		connect()
		return
	}
	config := clientv3.Config{DialTimeout: 5 * time.Second, TLS: tlsConfig(), Logger: zap.NewNop()}
	if kind != "enable-auth" && kind != "login" && kind != "login-flood" {
		config.Username, config.Password = credentials()
	}
	endpoints := strings.Split(*endpoint, ",")
	if kind == "paced" {
		config.Endpoints = endpoints
		paced(config)
		return
	}
	if kind == "kube-mix" {
		mix(config, endpoints)
		return
	}
	connections := dial(config, endpoints)
	value := strings.Repeat("v", *valSize)
	switch kind {
	case "application":
		application(connections[0], flag.Arg(0), *revision)
		return
	case "idle":
		idle(connections, *streams, *total)
		return
	case "behind":
		behind(connections[0], *pause)
		return
	case "replay":
		replay(connections[0])
		return
	case "kube-update", "kube-list":
		kubernetes(kind, connections)
		return
	case "pods":
		writePods(connections)
		return
	case "list-pods":
		timeList(connections[0])
		return
	case "sustained":
		config.Endpoints = endpoints[:1]
		leaseClient, err := clientv3.New(config)
		fail(err)
		sustain(connections, leaseClient)
		return
	case "enable-auth":
		enableAuth(connections[0])
		return
	case "login-flood":
		loginFlood(connections)
		return
	case "pauses":
		pauses(connections[0])
		return
	case "renew":
		renew(connections[0], *total, *ttl)
		return
	case "expire":
		expire(connections, *total, *ttl, value)
		return
	}
	var objects [][]object
	if kind == "txn" {
		objects = readObjects(connections[0])
	}
	var next, failed int64
	start := time.Now()
	deadline := start.Add(time.Duration(*seconds * float64(time.Second)))
	latencies := make([][]float64, *clients)
	work := func(worker int, c *clientv3.Client) {
		latencies[worker] = make([]float64, 0, 2**total / *clients)
		for {
			n := int(atomic.AddInt64(&next, 1) - 1)
			if kind == "put" && time.Now().After(deadline) || kind != "put" && kind != "fill" && n >= *total || kind == "fill" && n*100 >= *keys**rounds {
				return
			}
			startedAt := time.Now()
			var err error
			switch kind {
			case "txn":
				own := objects[worker]
				err = own[n%len(own)].update(c, value)
			case "fill":
				ops := make([]clientv3.Op, 0, 100)
				for i := n * 100; i < n*100+100 && i < *keys**rounds; i++ {
					key := fmt.Sprintf("/registry/fill/%010d", i%*keys)
					if *scatter {
						key = podKey(i % *keys)
					}
					ops = append(ops, clientv3.OpPut(key, value, clientv3.WithLease(clientv3.LeaseID(*lease))))
				}
				_, err = c.Txn(context.Background()).Then(ops...).Commit()
			case "login":
				name, password := credentials()
				_, err = c.Authenticate(context.Background(), name, password)
			case "range", "count":
				err = rangeAll(c.ActiveConnection(), kind == "count")
			case "drain":
				var bytes int64
				bytes, err = drainOnce()
				atomic.AddInt64(&received, bytes)
				if err != nil {
					fmt.Fprintln(os.Stderr, err)
				}
			default:
				_, err = c.Put(context.Background(), fmt.Sprintf("/put/%08d", rand.Intn(*keys)), value)
			}
			if err != nil {
				atomic.AddInt64(&failed, 1)
			}
			latencies[worker] = append(latencies[worker], time.Since(startedAt).Seconds())
		}
	}
	var group sync.WaitGroup
	for i := 0; i < *clients; i++ {
		group.Add(1)
		go func() { defer group.Done(); work(i, connections[i%*conns]) }()
	}
	group.Wait()
	report(time.Since(start).Seconds(), latencies, failed)
}

// dial opens --conns connections, each to one of the endpoints.
func dial(config clientv3.Config, endpoints []string) []*clientv3.Client {
	connections := make([]*clientv3.Client, *conns)
	for i := range connections {
		config.Endpoints = []string{endpoints[i%len(endpoints)]}
		c, err := clientv3.New(config)
		fail(err)
		connections[i] = c
	}
	return connections
}

// An object is a key and its mod_revision. Each object is written by only one worker.
type object struct {
	key      string
	revision int64
}

// readObjects fetches the revisions of each worker's objects before the measurement starts, so that
// every transaction succeeds on the first attempt.
func readObjects(c *clientv3.Client) [][]object {
	const prefix = "/registry/pods/"
	revisions := readRevisions(c, prefix)
	objects := make([][]object, *clients)
	for worker := range objects {
		for i := 0; i <= *keys / *clients; i++ {
			key := fmt.Sprintf("%s%d/%06d", prefix, worker, i)
			objects[worker] = append(objects[worker], object{key, revisions[key]})
		}
	}
	return objects
}

// readRevisions returns the mod_revision of each key under a prefix.
func readRevisions(c *clientv3.Client, prefix string) map[string]int64 {
	r, err := c.Get(context.Background(), prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	fail(err)
	revisions := map[string]int64{}
	for _, kv := range r.Kvs {
		revisions[string(kv.Key)] = kv.ModRevision
	}
	return revisions
}

func (o *object) update(c *clientv3.Client, value string) error {
	r, err := c.Txn(context.Background()).
		If(clientv3.Compare(clientv3.ModRevision(o.key), "=", o.revision)).
		Then(clientv3.OpPut(o.key, value)).
		Else(clientv3.OpGet(o.key)).Commit()
	if err != nil {
		return err
	}
	if !r.Succeeded {
		return fmt.Errorf("%s was modified by another writer", o.key)
	}
	o.revision = r.Header.Revision
	return nil
}

// raw is a gRPC codec that only counts response bytes, so that decoding time is not measured.
type raw struct{}

var received int64

func (raw) Marshal(v any) ([]byte, error) { return proto.Marshal(v.(proto.Message)) }
func (raw) Unmarshal(data []byte, v any) error {
	atomic.AddInt64(&received, int64(len(data)))
	return nil
}
func (raw) Name() string { return "proto" }

func rangeAll(conn *grpc.ClientConn, countOnly bool) error {
	end := []byte(*prefix)
	end[len(end)-1]++
	request := &pb.RangeRequest{Key: []byte(*prefix), RangeEnd: end, CountOnly: countOnly}
	return conn.Invoke(context.Background(), "/etcdserverpb.KV/Range", request, &pb.RangeResponse{},
		grpc.ForceCodec(raw{}), grpc.MaxCallRecvMsgSize(1<<30))
}

func report(took float64, latencies [][]float64, failed int64) {
	var all []float64
	for _, l := range latencies {
		all = append(all, l...)
	}
	at := func(p float64) float64 { return quantile(all, p) }
	fail(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"bytes": received, "requests": len(all), "failed": failed, "seconds": took, "rate": float64(len(all)) / took,
		"p50": at(0.5), "p99": at(0.99), "max": at(1),
	}))
}

func quantile(all []float64, p float64) float64 {
	if len(all) == 0 {
		return 0
	}
	sort.Float64s(all)
	return all[int(p*float64(len(all)-1))]
}

func fail(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
