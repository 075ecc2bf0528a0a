// Command watcher follows one key with the Go client of etcd 3.5.1, as vip-manager follows Patroni's
// leader key. It prints the key's value, and then every new value. If its revision has been
// compacted, it prints that error and exits, because many applications do not recover from it.
//
//	watcher ENDPOINTS USER PASSWORD KEY
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	endpoints, user, password, key := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(endpoints, ","), Username: user, Password: password})
	if err != nil {
		log.Fatal(err)
	}
	current, err := client.Get(context.Background(), key)
	if err != nil {
		log.Fatal(err)
	}
	for _, kv := range current.Kvs {
		fmt.Printf("%s\n", kv.Value)
	}
	next := current.Header.Revision + 1
	// With a password, the client logs in before it reconnects, and ends the watch if that fails
	// during an outage. The loop then resumes where the client itself would have.
	for ; ; time.Sleep(time.Second) {
		for response := range client.Watch(context.Background(), key, clientv3.WithRev(next)) {
			if response.CompactRevision != 0 {
				fmt.Println(response.Err())
				return
			}
			for _, event := range response.Events {
				next = event.Kv.ModRevision + 1
				if event.Type == clientv3.EventTypePut {
					fmt.Printf("%s\n", event.Kv.Value)
				}
			}
		}
	}
}
