package main

import (
	"context"
	"encoding/json"
	"os"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// renew keeps total leases alive from one client for twice their TTL, and prints how many expired.
func renew(c *clientv3.Client, total int, ttl int64) {
	var lost atomic.Int64
	parallel(200, total, func(int) {
		lease, err := c.Grant(context.Background(), ttl)
		fail(err)
		responses, err := c.KeepAlive(context.Background(), lease.ID)
		fail(err)
		go func() {
			for range responses {
			}
			lost.Add(1)
		}()
	})
	time.Sleep(2 * time.Duration(ttl) * time.Second)
	fail(json.NewEncoder(os.Stdout).Encode(map[string]any{"lost": lost.Load()}))
}
