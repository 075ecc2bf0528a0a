// The traffic of Kubernetes API servers at an unlimited rate. Each of the --conns connections stands
// for one API server, and holds a watch on --prefix.
//
//	kube-update  updates --keys objects with compare-and-swap transactions
//	kube-list    lists the first 500 of the --keys objects
//
// A run creates any missing objects, ramps up, and then measures for --seconds. The measurement
// ends when every watcher has received every event. Finally, the run compacts the history, so that
// the next run finds a store of the same size.

package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// pageSize is the default limit of a Kubernetes list.
const pageSize = 500

const (
	// The ramp-up grows the flow-control windows. It also leaves as much deferred work (such as a
	// backend commit) to the measurement as the measurement leaves undone.
	rampUp       = 300 * time.Millisecond
	eventTimeout = time.Minute
)

// An operation sends one request. Each worker is a goroutine, numbered from 0 to --clients.
type operation func(c *clientv3.Client, worker int) error

func kubernetes(kind string, connections []*clientv3.Client) {
	ctx := context.Background()
	random := make([]byte, *valSize)
	rand.Read(random)
	value := string(random)
	var send operation
	watchers := connections
	switch kind {
	case "kube-update":
		if *keys%*clients != 0 {
			fail(fmt.Errorf("--keys must be a multiple of --clients, because each object has one writer"))
		}
		objects, sent := loadObjects(connections, *prefix, *keys, value), make([]int, *clients)
		send = func(c *clientv3.Client, worker int) error {
			n := (sent[worker]**clients + worker) % len(objects)
			sent[worker]++
			return objects[n].update(c, value)
		}
	case "kube-list":
		loadObjects(connections, *prefix, *keys, value)
		watchers = nil
		send = func(c *clientv3.Client, _ int) error {
			page, err := c.Get(ctx, *prefix, clientv3.WithPrefix(), clientv3.WithLimit(pageSize))
			if err == nil && len(page.Kvs) != pageSize {
				err = fmt.Errorf("a list returned %d objects instead of %d", len(page.Kvs), pageSize)
			}
			return err
		}
	}

	watchCtx, stopWatching := context.WithCancel(ctx)
	events := countEvents(watchCtx, watchers)
	expected := 0
	run := func(duration time.Duration) []float64 {
		latencies := sendFor(duration, connections, send)
		expected += len(latencies) * len(watchers)
		for deadline := time.Now().Add(eventTimeout); events.Load() < int64(expected); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				fail(fmt.Errorf("the watchers received only %d of %d events", events.Load(), expected))
			}
		}
		return latencies
	}
	run(rampUp)
	cpuBefore, mainBefore := serverCPU()
	startedAt := time.Now()
	latencies := run(time.Duration(*seconds * float64(time.Second)))
	took := time.Since(startedAt).Seconds()
	cpuAfter, mainThreads := serverCPU()
	stopWatching()
	for i := range mainThreads {
		mainThreads[i] -= mainBefore[i]
	}
	count := float64(len(latencies))
	fail(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"rate":             count / took,
		"p99Ms":            quantile(latencies, 0.99) * 1e3,
		"cpuMicros":        (cpuAfter - cpuBefore) / count * 1e6,
		"mainThreadMicros": slices.Max(mainThreads) / count * 1e6,
	}))

	if kind != "kube-list" {
		now, err := connections[0].Get(ctx, "/")
		fail(err)
		// Quorate paces a compaction unless another one is waiting, so two are faster than one.
		_, err = connections[0].Compact(ctx, now.Header.Revision-1)
		fail(err)
		_, err = connections[0].Compact(ctx, now.Header.Revision, clientv3.WithCompactPhysical())
		fail(err)
	}
}

func podKey(n int) string { return objectKey(*prefix, n) }

// objectKey scatters the keys, so that their order differs from the order in which they are written.
func objectKey(prefix string, n int) string {
	return fmt.Sprintf("%sns%d/pod-%08x", prefix, n%50, uint32(n)*2654435761)
}

// loadObjects returns count objects, least recently written first. It creates the missing objects.
func loadObjects(connections []*clientv3.Client, prefix string, count int, value string) []object {
	revisions := readRevisions(connections[0], prefix)
	objects := make([]object, count)
	parallel(*clients, count, func(n int) {
		key := objectKey(prefix, n)
		objects[n] = object{key, revisions[key]}
		if objects[n].revision == 0 {
			fail(objects[n].update(connections[n%len(connections)], value))
		}
	})
	slices.SortFunc(objects, func(a, b object) int { return cmp.Compare(a.revision, b.revision) })
	return objects
}

// countEvents opens a watch on each connection, and returns a counter of the events on all watches.
func countEvents(ctx context.Context, connections []*clientv3.Client) *atomic.Int64 {
	var events atomic.Int64
	for _, c := range connections {
		// A linearizable read first, so that a follower has applied all earlier writes.
		_, err := c.Get(ctx, "/")
		fail(err)
		options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithCreatedNotify()}
		if *prevKV {
			options = append(options, clientv3.WithPrevKV())
		}
		responses := c.Watch(ctx, *prefix, options...)
		<-responses
		go func() {
			for response := range responses {
				events.Add(int64(len(response.Events)))
			}
		}()
	}
	return &events
}

// sendFor runs --clients workers, and returns their latencies in seconds.
func sendFor(duration time.Duration, connections []*clientv3.Client, send operation) []float64 {
	start := time.Now()
	latencies := make([][]float64, *clients)
	parallel(*clients, *clients, func(worker int) {
		for time.Since(start) < duration {
			sentAt := time.Now()
			fail(send(connections[worker%len(connections)], worker))
			latencies[worker] = append(latencies[worker], time.Since(sentAt).Seconds())
		}
	})
	return slices.Concat(latencies...)
}

// serverCPU returns the CPU seconds of all threads of the --pids processes, and of each main thread.
func serverCPU() (total float64, mainThreads []float64) {
	for pid := range strings.SplitSeq(*pids, ",") {
		threads, err := filepath.Glob("/proc/" + pid + "/task/*")
		fail(err)
		for _, thread := range threads {
			// A thread that has just exited counts as 0.
			text, _ := os.ReadFile(thread + "/schedstat")
			field, _, _ := strings.Cut(string(text), " ")
			nanoseconds, _ := strconv.ParseFloat(field, 64)
			total += nanoseconds / 1e9
			if filepath.Base(thread) == pid {
				mainThreads = append(mainThreads, nanoseconds/1e9)
			}
		}
	}
	return total, mainThreads
}
