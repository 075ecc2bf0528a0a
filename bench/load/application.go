package main

import (
	"context"
	"fmt"
	"strings"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// application does with etcd's Go client what measure/features/application.ts does with
// quorate-client: --total operations on the keys under --prefix.
func application(c *clientv3.Client, operation string, revision int64) {
	ctx := context.Background()
	value := strings.Repeat("v", *valSize)
	seen := 0
	switch operation {
	case "get":
		concurrently(func(int) error {
			_, err := c.Get(ctx, *prefix)
			return err
		})
	case "put":
		concurrently(func(n int) error {
			_, err := c.Put(ctx, fmt.Sprint(*prefix, n), value)
			return err
		})
	case "transaction":
		concurrently(func(n int) error {
			key := fmt.Sprint(*prefix, n)
			_, err := concurrency.NewSTM(c, func(tx concurrency.STM) error {
				tx.Put(key, fmt.Sprint(len(tx.Get(key))))
				return nil
			})
			return err
		})
	case "lock":
		session, err := concurrency.NewSession(c)
		fail(err)
		concurrently(func(n int) error {
			mutex := concurrency.NewMutex(session, fmt.Sprint(*prefix, n))
			fail(mutex.Lock(ctx))
			return mutex.Unlock(ctx)
		})
		fail(session.Close())
	case "list":
		response, err := c.Get(ctx, *prefix, clientv3.WithPrefix())
		fail(err)
		seen = len(response.Kvs)
	case "watch":
		for response := range c.Watch(ctx, *prefix, clientv3.WithPrefix(), clientv3.WithRev(revision)) {
			fail(response.Err())
			if seen += len(response.Events); seen >= *total {
				break
			}
		}
	default:
		fail(fmt.Errorf("unknown operation %q", operation))
	}
	if (operation == "list" || operation == "watch") && seen != *total {
		fail(fmt.Errorf("expected %d keys, got %d", *total, seen))
	}
}

// concurrently calls request --total times, from --clients goroutines.
func concurrently(request func(n int) error) {
	var group sync.WaitGroup
	for worker := range *clients {
		group.Go(func() {
			for n := worker; n < *total; n += *clients {
				fail(request(n))
			}
		})
	}
	group.Wait()
}
