// A Kubernetes-like data set: objects of 2 to 20 KB, and one 300-byte Lease object per five
// objects.
//
//	objects  writes --keys objects
//	churn    sends --rate writes per second for --seconds and prints their latencies. 80% update a
//	         Lease and 20% rewrite an object. With --lists, a reader continuously lists all objects
//	         in pages of 500. With --compact, history is compacted at the start and periodically.

package main

import (
	"context"
	"fmt"
	"math/rand"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	minObjectBytes = 2000
	maxObjectBytes = 20000
	leaseBytes     = 300
	objectPrefix   = "/registry/pods/"
	pageSize       = 500
	batchBytes     = 1 << 20
)

var scaleValue = strings.Repeat("v", maxObjectBytes)

func objectPut(n int) clientv3.Op {
	// Sizes are uniformly distributed and deterministic, so both servers get the same data.
	size := minObjectBytes + n*7919%(maxObjectBytes-minObjectBytes)
	return clientv3.OpPut(fmt.Sprintf("%sns-%03d/pod-%08d", objectPrefix, n%100, n), scaleValue[:size])
}

func leasePut(n int) clientv3.Op {
	return clientv3.OpPut(fmt.Sprintf("/registry/leases/kube-node-lease/node-%08d", n/5), scaleValue[:leaseBytes])
}

func writeObjects(connections []*clientv3.Client) {
	var next int64
	var group sync.WaitGroup
	for _, c := range connections {
		group.Add(1)
		go func() {
			defer group.Done()
			const batch = batchBytes / maxObjectBytes
			for {
				first := int(atomic.AddInt64(&next, batch) - batch)
				if first >= *keys {
					return
				}
				ops := make([]clientv3.Op, 0, 2*batch)
				for n := first; n < min(first+batch, *keys); n++ {
					ops = append(ops, objectPut(n))
					if n%5 == 0 {
						ops = append(ops, leasePut(n))
					}
				}
				_, err := c.Txn(context.Background()).Then(ops...).Commit()
				fail(err)
			}
		}()
	}
	group.Wait()
}

func churn(connections []*clientv3.Client) {
	startedAt := time.Now()
	ctx, end := context.WithTimeout(context.Background(), time.Duration(*seconds*float64(time.Second)))
	defer end()
	var lists sync.WaitGroup
	lists.Add(2)
	go func() { defer lists.Done(); listLoop(ctx, connections[0]) }()
	go func() { defer lists.Done(); compactLoop(ctx, connections[0]) }()
	var failed int64
	latencies := make([][]float64, *clients)
	due := make(chan time.Time, *rate)
	var group sync.WaitGroup
	for worker := range latencies {
		group.Add(1)
		go func(c *clientv3.Client) {
			defer group.Done()
			for start := range due {
				op := leasePut(rand.Intn(*keys))
				if rand.Intn(5) == 0 {
					op = objectPut(rand.Intn(*keys))
				}
				if _, err := c.Do(context.Background(), op); err != nil {
					atomic.AddInt64(&failed, 1)
				}
				latencies[worker] = append(latencies[worker], time.Since(start).Seconds())
			}
		}(connections[worker%len(connections)])
	}
	for sent := 0; ctx.Err() == nil; time.Sleep(time.Millisecond) {
		for ; ctx.Err() == nil && float64(sent) < time.Since(startedAt).Seconds()*float64(*rate); sent++ {
			// Open loop: latency includes the time spent queued, to avoid coordinated omission.
			due <- time.Now()
		}
	}
	close(due)
	group.Wait()
	lists.Wait()
	report(time.Since(startedAt).Seconds(), latencies, failed)
}

func listLoop(ctx context.Context, c *clientv3.Client) {
	prefixEnd := clientv3.GetPrefixRangeEnd(objectPrefix)
	for from := objectPrefix; *listing && ctx.Err() == nil; {
		page, err := c.Get(ctx, from, clientv3.WithRange(prefixEnd), clientv3.WithLimit(pageSize))
		if err != nil {
			continue
		}
		from = objectPrefix
		if page.More {
			from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
		}
		select {
		case <-ctx.Done():
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func compactLoop(ctx context.Context, c *clientv3.Client) {
	for wait := time.Duration(0); *compact > 0; wait = *compact {
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}
		if now, err := c.Get(ctx, "/"); err == nil {
			if _, err = c.Compact(ctx, now.Header.Revision); err != nil && ctx.Err() == nil {
				fmt.Fprintln(os.Stderr, err)
			}
		}
	}
}
