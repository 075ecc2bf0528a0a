package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// pauseStep is the delay between requests, and therefore the resolution of the measurement.
const pauseStep = 500 * time.Microsecond

// pauses reads one key in a loop. For each line on stdin, it prints the maximum latency since the
// previous line, in milliseconds.
func pauses(c *clientv3.Client) {
	var longest atomic.Int64
	go func() {
		for {
			startedAt := time.Now()
			_, err := c.Get(context.Background(), "pause", clientv3.WithSerializable())
			fail(err)
			took := int64(time.Since(startedAt))
			if took > longest.Load() {
				longest.Store(took)
			}
			time.Sleep(pauseStep)
		}
	}()
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		fmt.Println(float64(longest.Swap(0)) / 1e6)
	}
}
