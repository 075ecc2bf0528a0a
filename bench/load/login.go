package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// credentials splits --user ("name:password"). Both results are empty if the flag is not set.
func credentials() (name, password string) {
	name, password, _ = strings.Cut(*user, ":")
	return name, password
}

// enableAuth creates --user with the root role and enables authentication.
func enableAuth(c *clientv3.Client) {
	name, password := credentials()
	_, err := c.UserAdd(context.Background(), name, password)
	fail(err)
	_, err = c.UserGrantRole(context.Background(), name, "root")
	fail(err)
	_, err = c.AuthEnable(context.Background())
	fail(err)
}

// loginFlood attempts --rate logins per second, each as a different nonexistent user, until it
// reads a line from stdin. It then prints the number of requests sent and completed.
func loginFlood(connections []*clientv3.Client) {
	var started, completed atomic.Int64
	done := make(chan struct{})
	go func() {
		_, _ = bufio.NewReader(os.Stdin).ReadString('\n')
		close(done)
	}()
	fmt.Println("started")
	start := time.Now()
	ticks := time.NewTicker(time.Millisecond)
	for {
		select {
		case <-done:
			fmt.Printf(`{"started":%d,"completed":%d}`+"\n", started.Load(), completed.Load())
			return
		case <-ticks.C:
			due := int64(time.Since(start).Seconds() * float64(*rate))
			for started.Load() < due {
				n := started.Add(1)
				go func() {
					c := connections[int(n)%len(connections)]
					if _, err := c.Authenticate(context.Background(), fmt.Sprintf("unknown-%d", n), "secret"); err == nil {
						fail(fmt.Errorf("nonexistent user unknown-%d was authenticated", n))
					}
					completed.Add(1)
				}()
			}
		}
	}
}
