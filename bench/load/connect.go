package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"time"
)

// handshakeTimeout bounds the TCP and TLS handshakes together.
const handshakeTimeout = 10 * time.Second

// tlsConfig returns the client's TLS configuration, or nil if --cacert is not set.
func tlsConfig() *tls.Config {
	if *cacert == "" {
		return nil
	}
	pem, err := os.ReadFile(*cacert)
	fail(err)
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(pem)
	if *cert != "" {
		own, err := tls.LoadX509KeyPair(*cert, *key)
		fail(err)
		config.Certificates = []tls.Certificate{own}
	}
	return config
}

// connect opens and closes --rate TLS connections per second, each with a full handshake, until it
// reads a line from stdin. It then prints the number of handshakes attempted and completed.
func connect() {
	config := tlsConfig()
	config.NextProtos = []string{"h2"}
	var started, secured atomic.Int64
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
			took := time.Since(start).Seconds()
			fmt.Printf(`{"started":%d,"secured":%d,"rate":%.0f}`+"\n",
				started.Load(), secured.Load(), float64(secured.Load())/took)
			return
		case <-ticks.C:
			due := int64(time.Since(start).Seconds() * float64(*rate))
			for started.Load() < due {
				started.Add(1)
				go func() {
					dialer := &net.Dialer{Timeout: handshakeTimeout}
					if c, err := tls.DialWithDialer(dialer, "tcp", *endpoint, config); err == nil {
						secured.Add(1)
						_ = c.Close()
					}
				}()
			}
		}
	}
}
