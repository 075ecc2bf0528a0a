// Command resolver sets the host name to its argument, and then resolves names with Go's own
// resolver, as etcd does. For each line of input, "KIND NAME", it prints one line of JSON.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"syscall"
)

type result struct {
	Values []string `json:"values,omitempty"`
	Error  string   `json:"error,omitempty"`
}

func lookup(kind, name string) ([]string, error) {
	switch kind {
	case "host":
		return net.LookupHost(name)
	case "names":
		// etcd uses the valid names, even if others are not.
		return net.LookupAddr(name)
	}
	_, records, err := net.LookupSRV("", "", name)
	if err != nil {
		return nil, err
	}
	var values []string
	for _, r := range records {
		values = append(values, fmt.Sprint(r.Priority, r.Weight, r.Port, " ", r.Target))
	}
	return values, nil
}

func main() {
	if err := syscall.Sethostname([]byte(os.Args[1])); err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		kind, name, _ := strings.Cut(lines.Text(), " ")
		values, err := lookup(kind, name)
		out := result{Values: values}
		if len(values) == 0 {
			out.Error = fmt.Sprint(err)
		}
		if err := json.NewEncoder(os.Stdout).Encode(out); err != nil {
			log.Fatal(err)
		}
	}
}
