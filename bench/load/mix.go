// kube-mix sends writes at fixed rates, as the API servers of a cluster in a steady state do.
//
// Each of the --conns API servers uses one endpoint, and has one connection and one watch for each
// of the --resources. Writes are compare-and-swap transactions. They are evenly spaced, and rotate
// over the API servers. A run creates any missing objects, ramps up, and measures for --seconds.
//
// The load is open-loop, and delays count from the time at which a write was due. A write that
// fails or finds too many others in flight is not repeated, so it lowers the reported rate.

package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

var resourcesJSON = flag.String("resources", "[]", "kube-mix: JSON array of {name, rate, valueBytes, objects}")

const (
	// Lets the servers finish the work that connecting and listing the objects has caused.
	mixRampUp = time.Second
	// The default of kube-apiserver's --max-mutating-requests-inflight.
	maxWritesPerAPIServer = 200
)

// A resource is a type of object, such as Lease or Node.
type resource struct {
	Name string
	// Writes per second. With 0, the resource is only watched.
	Rate       int
	ValueBytes int
	// The number of objects, which are updated in rotation. With 0, every write creates an object.
	Objects int

	// One for each API server.
	connections []*clientv3.Client
	value       []byte
	// The objects that have no write in flight, least recently written first.
	available chan *object

	mutex  sync.Mutex
	writes []acknowledgedWrite
	// For each API server, when it received the event of each revision.
	eventTimes []map[int64]time.Time
}

type acknowledgedWrite struct {
	revision              int64
	dueAt, acknowledgedAt time.Time
}

func mix(config clientv3.Config, endpoints []string) {
	var resources []*resource
	fail(json.Unmarshal([]byte(*resourcesJSON), &resources))
	for _, r := range resources {
		r.connections = dial(config, endpoints)
		r.loadObjects()
	}
	for _, r := range resources {
		r.startWatches()
	}

	startAt := time.Now().Add(mixRampUp)
	endAt := startAt.Add(time.Duration(*seconds * float64(time.Second)))
	inFlight := make(chan struct{}, maxWritesPerAPIServer**conns)
	var writers sync.WaitGroup
	for _, r := range resources {
		if r.Rate > 0 {
			writers.Go(func() { r.writeUntil(endAt, inFlight) })
		}
	}
	before := sampleCPU(startAt)
	after := sampleCPU(endAt)
	writers.Wait()

	completed := 0
	var latencies, watchDelays []float64
	for _, r := range resources {
		for _, write := range r.writes {
			if write.acknowledgedAt.After(before.at) && write.acknowledgedAt.Before(after.at) {
				completed++
			}
			if write.dueAt.Before(startAt) {
				continue
			}
			latencies = append(latencies, write.acknowledgedAt.Sub(write.dueAt).Seconds())
			for apiServer := range r.connections {
				watchDelays = append(watchDelays, r.awaitEvent(apiServer, write.revision).Sub(write.dueAt).Seconds())
			}
		}
	}
	took := after.at.Sub(before.at).Seconds()
	printJSON(map[string]any{
		"rate":           float64(completed) / took,
		"serverCores":    (after.serverSeconds - before.serverSeconds) / took,
		"generatorCores": (after.generatorSeconds - before.generatorSeconds) / took,
		"p50Ms":          quantile(latencies, 0.5) * 1e3,
		"p99Ms":          quantile(latencies, 0.99) * 1e3,
		"watchP50Ms":     quantile(watchDelays, 0.5) * 1e3,
		"watchP99Ms":     quantile(watchDelays, 0.99) * 1e3,
	})
}

func (r *resource) prefix() string { return "/registry/" + r.Name + "/" }

func (r *resource) loadObjects() {
	r.value = make([]byte, r.ValueBytes)
	rand.Read(r.value)
	r.available = make(chan *object, r.Objects)
	if r.Objects > 0 {
		for _, o := range loadObjects(r.connections, r.prefix(), r.Objects, string(r.value)) {
			r.available <- &o
		}
	}
}

func (r *resource) startWatches() {
	for _, c := range r.connections {
		times := map[int64]time.Time{}
		r.eventTimes = append(r.eventTimes, times)
		startRevision := currentRevision(c) + 1
		go func() {
			err := watchUntilError(c, r.prefix(), startRevision, func(revision int64) {
				now := time.Now()
				r.mutex.Lock()
				defer r.mutex.Unlock()
				times[revision] = now
			})
			fail(fmt.Errorf("the watch of %s ended: %w", r.Name, err))
		}()
	}
}

// awaitEvent returns the time at which an API server received the event of a revision.
func (r *resource) awaitEvent(apiServer int, revision int64) time.Time {
	for deadline := time.Now().Add(eventTimeout); ; time.Sleep(time.Millisecond) {
		r.mutex.Lock()
		receivedAt, isReceived := r.eventTimes[apiServer][revision]
		r.mutex.Unlock()
		if isReceived {
			return receivedAt
		}
		if time.Now().After(deadline) {
			fail(fmt.Errorf("a watch of %s did not receive revision %d", r.Name, revision))
		}
	}
}

// writeUntil returns when all writes that were due before endAt have ended. Each write holds a slot
// of inFlight.
func (r *resource) writeUntil(endAt time.Time, inFlight chan struct{}) {
	var pending sync.WaitGroup
	sent := 0
	everyUntil(time.Second/time.Duration(r.Rate), endAt, func(dueAt time.Time) {
		select {
		case inFlight <- struct{}{}:
		default:
			return
		}
		c := r.connections[sent%len(r.connections)]
		sent++
		pending.Go(func() {
			r.write(c, dueAt)
			<-inFlight
		})
	})
	pending.Wait()
}

func (r *resource) write(c *clientv3.Client, dueAt time.Time) {
	var o *object
	if r.Objects == 0 {
		o = &object{key: fmt.Sprintf("%s%x", r.prefix(), dueAt.UnixNano())}
	} else {
		o = <-r.available
		defer func() { r.available <- o }()
	}
	key := []byte(o.key)
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: r.value}}}
	response, err := kvOf(c).Txn(context.Background(), compareAndSwap(key, o.revision, put))
	switch {
	case err != nil:
		// An overloaded server rejects writes or lets them time out. The rate shows it.
	case response.Succeeded:
		o.revision = response.Header.Revision
		write := acknowledgedWrite{o.revision, dueAt, time.Now()}
		r.mutex.Lock()
		defer r.mutex.Unlock()
		r.writes = append(r.writes, write)
	default:
		// An earlier write of this object timed out, but was applied.
		o.revision = response.Responses[0].GetResponseRange().Kvs[0].ModRevision
	}
}

// everyUntil calls tick once per interval, and catches up after a delay. It uses a timerfd, because
// Go's timers have a resolution of 1 ms in an idle process. They would send some writes in pairs,
// which are cheaper for a server than single ones.
func everyUntil(interval time.Duration, endAt time.Time, tick func(dueAt time.Time)) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK)
	fail(err)
	timer := os.NewFile(uintptr(fd), "timerfd")
	defer timer.Close()
	spec := unix.NsecToTimespec(int64(interval))
	dueAt := time.Now()
	fail(unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Interval: spec, Value: spec}, nil))
	var expirations [8]byte
	for {
		_, err := timer.Read(expirations[:])
		fail(err)
		for range binary.NativeEndian.Uint64(expirations[:]) {
			if dueAt = dueAt.Add(interval); dueAt.After(endAt) {
				return
			}
			tick(dueAt)
		}
	}
}

// A cpuSample holds cumulative CPU times.
type cpuSample struct {
	at                              time.Time
	serverSeconds, generatorSeconds float64
}

// sampleCPU waits until the given time.
func sampleCPU(at time.Time) cpuSample {
	time.Sleep(time.Until(at))
	var own unix.Timespec
	fail(unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &own))
	now := time.Now()
	serverSeconds, _ := serverCPU()
	return cpuSample{now, serverSeconds, float64(own.Nano()) / 1e9}
}
