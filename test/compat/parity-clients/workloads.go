// What each kind of client does, measures and verifies.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	// test/e2e/parity/run.ts fills these prefixes.
	largePrefix = "/large/"
	smallPrefix = "/small/"

	burstKeys       = 20
	leasesPerClient = 8
	// Longer than any run, so that two holders of a lock are always a violation.
	lockTTLSeconds = 600
	lockHoldTime   = 600 * time.Millisecond
)

// writeLog holds the acknowledged puts that the watchers must see.
type writeLog struct {
	mutex     sync.Mutex
	revisions map[string]int64
	latest    atomic.Int64
}

func (l *writeLog) add(key string, revision int64) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.revisions[key] = revision
	l.latest.Store(max(l.latest.Load(), revision))
}

func (l *writeLog) snapshot() map[string]int64 {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return maps.Clone(l.revisions)
}

type client struct {
	spec
	*report
	plan         plan
	acknowledged *writeLog
	// For setup and verification.
	observer grpcTransport
}

func (c *client) prepare() workload {
	kinds := map[string]func() workload{
		"put": c.puts, "get": c.gets, "burst": c.burst, "dump": c.dump, "scan": c.scans,
		"abandon": c.abandonedRequests, "watch": c.watcher, "lease": c.leases, "lock": c.locks,
		"probe": c.probes,
	}
	if kinds[c.Kind] == nil {
		log.Fatalf("unknown kind of client: %s", c.Kind)
	}
	return kinds[c.Kind]()
}

func (c *client) connect() transport {
	if c.Transport == "json" {
		return dialGateway(c.plan, c.spec)
	}
	return dialGRPC(c.plan, c.spec)
}

func (c *client) watchedPrefix() string {
	return c.plan.Prefix + "watched/"
}

// repeat starts requests at a fixed rate. Without a concurrency limit, the load is open-loop, so a
// server that fails quickly is not sent more requests than one that lets them time out.
func (c *client) repeat(ctx context.Context, request func(ctx context.Context, number int)) {
	var inFlight atomic.Int64
	var requests sync.WaitGroup
	start := time.Now()
	for number := 0; ctx.Err() == nil; number++ {
		if c.Concurrency == 0 || inFlight.Load() < int64(c.Concurrency) {
			inFlight.Add(1)
			requests.Go(func() {
				defer inFlight.Add(-1)
				requestCtx, cancel := context.WithTimeout(context.Background(), milliseconds(c.TimeoutMs))
				defer cancel()
				request(requestCtx, number)
			})
		}
		time.Sleep(time.Until(start.Add(time.Duration(float64(number+1) / c.PerSecond * float64(time.Second)))))
	}
	requests.Wait()
}

// steadily repeats a request, and measures its failures and the longest outage.
func (c *client) steadily(request func(ctx context.Context, number int) error) func(context.Context) {
	return func(ctx context.Context) {
		c.endOutage()
		c.repeat(ctx, func(ctx context.Context, number int) {
			if err := request(ctx, number); err != nil {
				c.fail("failedRequests", err)
			} else {
				c.endOutage()
			}
		})
		c.endOutage()
	}
}

// stored returns the revision of each key under a prefix.
func (c *client) stored(prefix string) map[string]int64 {
	response := must(func(ctx context.Context) (*clientv3.GetResponse, error) {
		return c.observer.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	})
	revisions := map[string]int64{}
	for _, kv := range response.Kvs {
		revisions[string(kv.Key)] = kv.ModRevision
	}
	return revisions
}

func (c *client) puts() workload {
	t, prefix, value := c.connect(), c.watchedPrefix()+c.Name+"/", make([]byte, c.ValueBytes)
	run := c.steadily(func(ctx context.Context, number int) error {
		key := fmt.Sprint(prefix, number)
		revision, err := t.put(ctx, key, value)
		if err == nil {
			c.acknowledged.add(key, revision)
		}
		return err
	})
	return workload{run, func() {
		stored := c.stored(prefix)
		for key, revision := range c.acknowledged.snapshot() {
			if strings.HasPrefix(key, prefix) && stored[key] != revision {
				c.violate("%s was acknowledged at revision %d, but is at %d", key, revision, stored[key])
			}
		}
	}}
}

func (c *client) gets() workload {
	t := c.connect()
	return workload{run: c.steadily(func(ctx context.Context, _ int) error {
		latest := c.acknowledged.latest.Load()
		revision, err := t.list(ctx, smallPrefix+"10")
		if err == nil && revision < latest {
			c.violate("a read returned revision %d after %d was acknowledged", revision, latest)
		}
		return err
	})}
}

func (c *client) burst() workload {
	t, value := c.connect(), make([]byte, c.ValueBytes)
	return workload{run: func(ctx context.Context) {
		c.repeat(ctx, func(ctx context.Context, number int) {
			if _, err := t.put(ctx, fmt.Sprint("/burst/", number%burstKeys), value); err == nil {
				c.add("completedRequests", 1)
			}
		})
	}}
}

func (c *client) dump() workload {
	t := c.connect()
	return workload{run: func(context.Context) {
		ctx, cancel := context.WithTimeout(context.Background(), milliseconds(c.TimeoutMs))
		defer cancel()
		if _, err := t.list(ctx, largePrefix); err != nil {
			c.fail("failedOperations", err)
		}
	}}
}

// scans keeps a member busy with overlapping reads. Only its effect on other clients is measured.
func (c *client) scans() workload {
	t, scan := dialGateway(c.plan, c.spec), prefixRange(smallPrefix)
	maps.Copy(scan, object{"serializable": true, "limit": 1, "sort_target": "MOD", "sort_order": "DESCEND"})
	return workload{run: func(ctx context.Context) {
		c.repeat(ctx, func(ctx context.Context, _ int) {
			t.call(ctx, "/v3/kv/txn", object{"success": []object{{"request_range": scan}}})
		})
	}}
}

// abandonedRequests gives up on reads and writes. Only its effect on other clients is measured.
func (c *client) abandonedRequests() workload {
	t := c.connect()
	return workload{run: func(ctx context.Context) {
		c.repeat(ctx, func(ctx context.Context, number int) {
			if number%2 == 0 {
				t.list(ctx, largePrefix+"2")
			} else {
				t.put(ctx, "/abandoned", nil)
			}
		})
	}}
}

func (c *client) watcher() workload {
	t, seen := c.connect(), &writeLog{revisions: map[string]int64{}}
	start := must(func(ctx context.Context) (int64, error) { return c.observer.list(ctx, c.watchedPrefix()) })
	var isCanceled atomic.Bool
	run := func(context.Context) {
		go func() {
			c.fail("canceledWatches", t.watch(c.watchedPrefix(), start+1, func(key string, revision int64) {
				if latest := seen.latest.Load(); revision <= latest {
					c.violate("an event of revision %d followed one of %d", revision, latest)
				}
				seen.add(key, revision)
				c.endOutage()
			}))
			c.endOutage()
			isCanceled.Store(true)
		}()
	}
	return workload{run, func() {
		deadline := time.Now().Add(setupTimeout)
		for !isCanceled.Load() && seen.latest.Load() < c.acknowledged.latest.Load() && time.Now().Before(deadline) {
			time.Sleep(retryPause)
		}
		events := seen.snapshot()
		for key, revision := range c.acknowledged.snapshot() {
			isExpected := !isCanceled.Load() || revision <= seen.latest.Load()
			if isExpected && events[key] != revision {
				c.violate("no event for %s at revision %d", key, revision)
				return
			}
		}
	}}
}

// leases counts a lease as lost if its holder gives it up, or if its key disappears.
func (c *client) leases() workload {
	t, prefix := c.connect(), c.plan.Prefix+c.Name+"/"
	ttl := time.Duration(c.TTLSeconds) * time.Second
	var isLost [leasesPerClient]atomic.Bool
	hold := func(key string) {
		ctx, cancel := context.WithTimeout(context.Background(), setupTimeout)
		defer cancel()
		lease, err := c.observer.Grant(ctx, int64(c.TTLSeconds))
		if err == nil {
			_, err = c.observer.Put(ctx, key, "", clientv3.WithLease(lease.ID))
		}
		if err == nil {
			t.keepAlive(lease.ID, ttl)
		}
	}
	run := func(context.Context) {
		for i := range isLost {
			go func() {
				hold(fmt.Sprint(prefix, i))
				isLost[i].Store(true)
			}()
			// Spreads the renewals over time.
			time.Sleep(milliseconds(c.DurationMs) / leasesPerClient)
		}
	}
	return workload{run, func() {
		stored := c.stored(prefix)
		for i := range isLost {
			if stored[fmt.Sprint(prefix, i)] == 0 {
				c.fail("lostLeases", errors.New("the lease expired"))
			} else if isLost[i].Load() {
				c.fail("lostLeases", errors.New("the holder gave up"))
			}
		}
	}}
}

// locks lets two sessions compete for a lock.
func (c *client) locks() workload {
	t := dialGRPC(c.plan, c.spec)
	var holders atomic.Int64
	compete := func(ctx context.Context) {
		session, err := concurrency.NewSession(t.Client, concurrency.WithTTL(lockTTLSeconds))
		if err != nil {
			c.fail("failedOperations", err)
			return
		}
		for ctx.Err() == nil {
			mutex := concurrency.NewMutex(session, c.plan.Prefix+c.Name)
			if mutex.Lock(ctx) != nil {
				time.Sleep(retryPause)
				continue
			}
			c.endOutage()
			if holders.Add(1) > 1 {
				c.violate("two sessions held the lock")
			}
			time.Sleep(lockHoldTime)
			holders.Add(-1)
			for ctx.Err() == nil {
				unlockCtx, cancel := context.WithTimeout(ctx, milliseconds(c.TimeoutMs))
				// Unlike mutex.Unlock, this is safe to repeat: an attempt that timed out can be applied
				// much later, and must not release the session's next lock, which has the same key.
				_, err := t.Txn(unlockCtx).If(mutex.IsOwner()).Then(clientv3.OpDelete(mutex.Key())).Commit()
				cancel()
				if err == nil {
					break
				}
				time.Sleep(retryPause)
			}
		}
	}
	return workload{run: func(ctx context.Context) {
		c.endOutage()
		go compete(ctx)
		go compete(ctx)
		<-ctx.Done()
		c.endOutage()
	}}
}

// probes compares a member's /readyz with whether it can commit a write at the same moment.
func (c *client) probes() workload {
	t, intervalMs := dialGateway(c.plan, c.spec), int64(1000/c.PerSecond)
	return workload{run: c.steadily(func(ctx context.Context, _ int) error {
		readiness := make(chan error)
		go func() {
			_, err := t.call(ctx, "/readyz", nil)
			readiness <- err
		}()
		_, err := t.put(ctx, "/probe", nil)
		if isReady := <-readiness == nil; !isReady {
			c.add("notReadyMs", intervalMs)
		} else if err != nil {
			c.add("falselyReadyMs", intervalMs)
		}
		return err
	})}
}
