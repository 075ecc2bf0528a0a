package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A pacedPut is the outcome of one request. Member is the ID of the member that responded, in
// decimal, and is empty if the request failed.
type pacedPut struct {
	SentUnixMs int64   `json:"sentUnixMs"`
	LatencyMs  float64 `json:"latencyMs"`
	Member     string  `json:"member"`
	Error      string  `json:"error"`
}

// paced starts --rate puts per second, each with a deadline of --timeout, until it reads a line from
// stdin. It then prints a JSON array of pacedPut. The load is open-loop: a request that hangs does
// not delay the next one. Only the client library retries.
func paced(config clientv3.Config) {
	c, err := clientv3.New(config)
	fail(err)
	value := strings.Repeat("v", *valSize)
	stopped := make(chan struct{})
	go func() {
		_, _ = bufio.NewReader(os.Stdin).ReadString('\n')
		close(stopped)
	}()
	fmt.Println("started")
	var puts []*pacedPut
	var pending sync.WaitGroup
	ticks := time.NewTicker(time.Second / time.Duration(*rate))
	for {
		select {
		case <-stopped:
			pending.Wait()
			fail(json.NewEncoder(os.Stdout).Encode(puts))
			return
		case <-ticks.C:
			key := fmt.Sprintf("/paced/%08d", len(puts)%*keys)
			put := &pacedPut{}
			puts = append(puts, put)
			pending.Add(1)
			go func() { defer pending.Done(); put.send(c, key, value) }()
		}
	}
}

func (p *pacedPut) send(c *clientv3.Client, key, value string) {
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	sentAt := time.Now()
	response, err := c.Put(ctx, key, value)
	p.SentUnixMs, p.LatencyMs = sentAt.UnixMilli(), 1000*time.Since(sentAt).Seconds()
	if err != nil {
		p.Error = err.Error()
		return
	}
	p.Member = fmt.Sprint(response.Header.MemberId)
}
