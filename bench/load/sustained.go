// The uninterrupted traffic of a large Kubernetes control plane. Objects are 0.5 to 1.5 times
// --val-size, and each of the --conns connections stands for one API server.
//
//	pods       writes --total objects from number --from on, --batch per transaction. With --scatter,
//	           it rewrites that many of the --keys objects in scattered order instead.
//	list-pods  lists all objects once
//	sustained  runs for --periods periods, and prints one line of JSON at the end of each
//
// In a sustained run, the API servers update random objects with compare-and-swap transactions at
// --rate (0 means unlimited), and watch all of them. Each period begins with a compaction to the
// revision at which the previous period began. With --lists, each API server also lists all objects
// once per period, as it does to check its cache. A separate client writes a small Lease object 50
// times a second, to measure the latency that nodes see.

package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"os"
	"runtime/debug"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
)

var (
	from        = flag.Int("from", 0, "pods: number of the first write; replay: first revision")
	batch       = flag.Int("batch", 1, "pods: puts per transaction")
	period      = flag.Duration("period", 5*time.Minute, "sustained: time between two compactions")
	periods     = flag.Int("periods", 3, "sustained: number of periods")
	compactTo   = flag.Int64("compact-to", 0, "sustained: revision of the first compaction; 0 skips it")
	rangeStream = flag.Bool("range-stream", false, "list-pods, sustained: list with RangeStream instead of in pages")
)

const (
	// The page size of an API server's cache.
	cachePageSize = 10000
	// A prime, so that multiples of it visit every object before they repeat.
	scatterStride = 1000003
	// A server may reject or time out bulk writes while it is overloaded.
	maxBulkAttempts   = 20
	retryDelay        = 100 * time.Millisecond
	leaseInterval     = 20 * time.Millisecond
	leaseObjects      = 500
	leaseObjectBytes  = 485
	lagSampleInterval = 100 * time.Millisecond
	// Received buffers are pooled until the next collection, so fewer collections save much work.
	gcPercent      = 400
	gcMemoryTarget = 2 << 30
)

// Field numbers in etcd's rpc.proto and kv.proto.
const (
	watchCanceled, watchEvents = 4, 11
	eventKv                    = 2
	kvKey, kvModRevision       = 1, 3
	rangeKvs, rangeMore        = 2, 3
	streamRangeResponse        = 1
)

var randomBytes = sync.OnceValue(func() []byte {
	data := make([]byte, 2**valSize+leaseObjectBytes)
	rand.Read(data)
	return data
})

func podPut(key []byte, n int) *pb.RequestOp {
	put := &pb.PutRequest{Key: key, Value: randomBytes()[:*valSize/2+n*7919%*valSize]}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
}

// compareAndSwap returns the transaction with which an API server writes an object.
func compareAndSwap(key []byte, modRevision int64, put *pb.RequestOp) *pb.TxnRequest {
	return &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: modRevision}}},
		Success: []*pb.RequestOp{put},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}},
	}
}

// kvOf bypasses the client's Op type, which copies each value.
func kvOf(c *clientv3.Client) pb.KVClient { return pb.NewKVClient(c.ActiveConnection()) }

func printJSON(fields map[string]any) { fail(json.NewEncoder(os.Stdout).Encode(fields)) }

func currentRevision(c *clientv3.Client) int64 {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	r, err := c.Get(ctx, "/")
	fail(err)
	return r.Header.Revision
}

func writePods(connections []*clientv3.Client) {
	debug.SetGCPercent(gcPercent)
	parallel(*clients, (*total+*batch-1) / *batch, func(number int) {
		request := &pb.TxnRequest{}
		for i := number * *batch; i < min((number+1)**batch, *total); i++ {
			n := *from + i
			if *scatter {
				n = n * scatterStride % *keys
			}
			request.Success = append(request.Success, podPut([]byte(podKey(n)), n))
		}
		for attempt := 1; ; attempt++ {
			_, err := kvOf(connections[number%len(connections)]).Txn(context.Background(), request)
			if err == nil || attempt == maxBulkAttempts {
				fail(err)
				return
			}
			time.Sleep(time.Duration(attempt) * retryDelay)
		}
	})
	printJSON(map[string]any{"revision": currentRevision(connections[0])})
}

func timeList(c *clientv3.Client) {
	debug.SetGCPercent(gcPercent)
	revision, start := currentRevision(c), time.Now()
	fail(listPods(context.Background(), c, revision))
	printJSON(map[string]any{"seconds": time.Since(start).Seconds()})
}

// listPods reads all objects at a revision. It fails unless there are exactly --keys of them.
func listPods(ctx context.Context, c *clientv3.Client, revision int64) error {
	request := &pb.RangeRequest{Key: []byte(*prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(*prefix)), Revision: revision}
	var lastKey []byte
	count, hasMore := 0, true
	kv := func(r *skimmer, field protowire.Number, size int64) {
		if field == kvKey {
			lastKey = r.appendTo(lastKey[:0], size)
		}
	}
	page := skimFunc(func(r *skimmer, field protowire.Number, value int64) {
		switch field {
		case rangeKvs:
			count++
			r.fields(value, kv)
		case rangeMore:
			hasMore = value != 0
		}
	})
	var err error
	if *rangeStream {
		err = streamRange(ctx, c, request, page)
	} else {
		for request.Limit = cachePageSize; hasMore && err == nil; request.Key = []byte(string(lastKey) + "\x00") {
			hasMore = false
			err = c.ActiveConnection().Invoke(ctx, pb.KV_Range_FullMethodName, request, page, skimming...)
		}
	}
	if err == nil && count != *keys {
		return fmt.Errorf("a list returned %d objects instead of %d", count, *keys)
	}
	return err
}

func streamRange(ctx context.Context, c *clientv3.Client, request *pb.RangeRequest, page skimFunc) error {
	stream, err := kvOf(c).RangeStream(ctx, request, skimming...)
	chunk := skimFunc(func(r *skimmer, field protowire.Number, size int64) {
		if field == streamRangeResponse {
			r.fields(size, page)
		}
	})
	for err == nil {
		err = stream.RecvMsg(chunk)
	}
	if err == io.EOF {
		return nil
	}
	return err
}

// periodStats holds what has happened in the current period. Times are in seconds.
type periodStats struct {
	updates, leases                    []float64
	lists, failed, canceledWatches     int
	longestWatchLag, longestCompaction float64
}

type controlPlane struct {
	start time.Time
	// The revision of the latest acknowledged update.
	newest atomic.Int64

	mutex sync.Mutex
	stats periodStats
	// The start times of the compactions that have not finished, by revision.
	compacting map[int64]time.Time
}

func (p *controlPlane) record(change func(*periodStats)) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	change(&p.stats)
}

// recordFailure counts a failed request, and prints the first error of each period.
func (p *controlPlane) recordFailure(what string, err error) {
	p.record(func(s *periodStats) {
		if s.failed++; s.failed == 1 {
			fmt.Fprintf(os.Stderr, "%s failed: %v\n", what, err)
		}
	})
	time.Sleep(retryDelay)
}

func sustain(connections []*clientv3.Client, leaseClient *clientv3.Client) {
	debug.SetGCPercent(gcPercent)
	debug.SetMemoryLimit(gcMemoryTarget)
	revisions := make([]int64, *keys)
	byKey := readRevisions(connections[0], *prefix)
	for n := range revisions {
		revisions[n] = byKey[podKey(n)]
	}
	revision := currentRevision(connections[0])
	p := &controlPlane{start: time.Now(), compacting: map[int64]time.Time{}}
	p.newest.Store(revision)
	fmt.Println("started")

	delivered := make([]atomic.Int64, len(connections))
	for i, c := range connections {
		delivered[i].Store(revision)
		go p.watch(c, &delivered[i])
		if *listing {
			go p.list(c, *period*time.Duration(i)/time.Duration(len(connections)))
		}
	}
	go p.sampleWatchLag(delivered)
	go p.writeLeases(leaseClient)
	for worker := range *clients {
		go p.update(connections[worker%len(connections)], worker, revisions)
	}
	previous, compacted := *compactTo, int64(0)
	for number := 1; number <= *periods; number++ {
		if previous > compacted {
			compacted = previous
			go p.compact(connections[0], previous)
		}
		previous = p.newest.Load()
		time.Sleep(time.Until(p.start.Add(*period * time.Duration(number))))
		p.endPeriod()
	}
}

func (p *controlPlane) endPeriod() {
	var ended periodStats
	p.record(func(s *periodStats) {
		ended, *s = *s, periodStats{}
		// An unfinished compaction counts with its age, so that one that never ends is visible.
		for _, start := range p.compacting {
			ended.longestCompaction = max(ended.longestCompaction, time.Since(start).Seconds())
		}
	})
	printJSON(map[string]any{
		"rate":              float64(len(ended.updates)) / period.Seconds(),
		"p99Ms":             quantile(ended.updates, 0.99) * 1e3,
		"leaseP99Ms":        quantile(ended.leases, 0.99) * 1e3,
		"compactionSeconds": ended.longestCompaction,
		"watchLagSeconds":   ended.longestWatchLag,
		"lists":             ended.lists,
		"failed":            ended.failed,
		"canceledWatches":   ended.canceledWatches,
	})
}

// update writes the objects whose number modulo --clients is worker, so that writers never conflict.
func (p *controlPlane) update(c *clientv3.Client, worker int, revisions []int64) {
	kv := kvOf(c)
	for sent := worker; ; sent += *clients {
		if *rate > 0 {
			time.Sleep(time.Until(p.start.Add(time.Duration(sent) * time.Second / time.Duration(*rate))))
		}
		n := worker + mathrand.IntN(*keys / *clients)**clients
		key, sentAt := []byte(podKey(n)), time.Now()
		r, err := kv.Txn(context.Background(), compareAndSwap(key, revisions[n], podPut(key, n)), grpc.WaitForReady(true))
		switch {
		case err != nil:
			p.recordFailure("an update", err)
		case r.Succeeded:
			revisions[n] = r.Header.Revision
			p.record(func(s *periodStats) {
				p.newest.Store(max(p.newest.Load(), r.Header.Revision))
				s.updates = append(s.updates, time.Since(sentAt).Seconds())
			})
		default:
			// An earlier update of this object timed out, but was applied.
			revisions[n] = r.Responses[0].GetResponseRange().Kvs[0].ModRevision
		}
	}
}

func (p *controlPlane) writeLeases(c *clientv3.Client) {
	value := string(randomBytes()[:leaseObjectBytes])
	for n := 0; ; n++ {
		sentAt := time.Now()
		_, err := c.Put(context.Background(), fmt.Sprintf("/registry/leases/node-%d", n%leaseObjects), value)
		p.record(func(s *periodStats) { s.leases = append(s.leases, time.Since(sentAt).Seconds()) })
		if err != nil {
			p.recordFailure("a lease update", err)
		}
		time.Sleep(time.Until(sentAt.Add(leaseInterval)))
	}
}

func (p *controlPlane) compact(c *clientv3.Client, revision int64) {
	start := time.Now()
	p.record(func(*periodStats) { p.compacting[revision] = start })
	_, err := c.Compact(context.Background(), revision, clientv3.WithCompactPhysical())
	p.record(func(s *periodStats) {
		delete(p.compacting, revision)
		s.longestCompaction = max(s.longestCompaction, time.Since(start).Seconds())
	})
	if err != nil {
		p.recordFailure("a compaction", err)
	}
}

func (p *controlPlane) list(c *clientv3.Client, delay time.Duration) {
	time.Sleep(delay)
	for ticks := time.Tick(*period); ; <-ticks {
		// After two periods, the revision has been compacted.
		ctx, cancel := context.WithTimeout(context.Background(), 2**period)
		if err := listPods(ctx, c, p.newest.Load()); err != nil {
			p.recordFailure("a list", err)
		} else {
			p.record(func(s *periodStats) { s.lists++ })
		}
		cancel()
	}
}

// watch stores the revision of each event in delivered. If the watch ends, it skips to the present.
func (p *controlPlane) watch(c *clientv3.Client, delivered *atomic.Int64) {
	for {
		err := watchUntilError(c, *prefix, delivered.Load()+1, delivered.Store)
		fmt.Fprintln(os.Stderr, "a watch ended:", err)
		p.record(func(s *periodStats) { s.canceledWatches++ })
		time.Sleep(retryDelay)
		delivered.Store(p.newest.Load())
	}
}

// watchUntilError calls onEvent with the revision of each event.
func watchUntilError(c *clientv3.Client, prefix string, startRevision int64, onEvent func(revision int64)) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	stream, err := pb.NewWatchClient(c.ActiveConnection()).Watch(ctx, skimming...)
	if err != nil {
		return err
	}
	err = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix)), StartRevision: startRevision,
	}}})
	isCanceled := false
	kv := func(_ *skimmer, field protowire.Number, value int64) {
		if field == kvModRevision {
			onEvent(value)
		}
	}
	event := func(r *skimmer, field protowire.Number, size int64) {
		if field == eventKv {
			r.fields(size, kv)
		}
	}
	response := skimFunc(func(r *skimmer, field protowire.Number, value int64) {
		switch field {
		case watchEvents:
			r.fields(value, event)
		case watchCanceled:
			isCanceled = value != 0
		}
	})
	for err == nil && !isCanceled {
		err = stream.RecvMsg(response)
	}
	if isCanceled {
		return errors.New("the server canceled it")
	}
	return err
}

// sampleWatchLag records the age of the oldest acknowledged update that a watcher has not received.
// It samples, because a watcher that receives nothing would otherwise report no lag.
func (p *controlPlane) sampleWatchLag(delivered []atomic.Int64) {
	var revisions []int64
	var times []time.Time
	for range time.Tick(lagSampleInterval) {
		now := time.Now()
		revisions, times = append(revisions, p.newest.Load()), append(times, now)
		for i := range delivered {
			revision := delivered[i].Load()
			if oldest := sort.Search(len(revisions), func(n int) bool { return revisions[n] > revision }); oldest < len(times) {
				p.record(func(s *periodStats) { s.longestWatchLag = max(s.longestWatchLag, now.Sub(times[oldest]).Seconds()) })
			}
		}
	}
}
