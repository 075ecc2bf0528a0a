// Package testserver replaces the k8s.io/apiserver package of the same name. The original runs etcd
// in the test process. This one starts the binary in ETCD_PROGRAM instead.
package testserver

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// startTimeout is long because several members may start concurrently on a busy host.
const startTimeout = 30 * time.Second

// T is the part of testing.TB that this package and its callers use.
type T interface {
	Cleanup(func())
	Failed() bool
	Fatal(args ...any)
	Helper()
	Logf(format string, args ...any)
	TempDir() string
}

// newConfig returns a configuration with free ports and a temporary data directory.
func newConfig(t T) *embed.Config {
	config := embed.NewConfig()
	client, peer := freeURL(t), freeURL(t)
	config.ListenClientUrls, config.AdvertiseClientUrls = client, client
	config.ListenPeerUrls, config.AdvertisePeerUrls = peer, peer
	config.InitialCluster = config.InitialClusterFromName(config.Name)
	config.Dir = t.TempDir()
	return config
}

// RunEtcd starts a member and returns a client for it. The member stops when the test ends.
func RunEtcd(t T, changes ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	config := newConfig(t)
	for _, change := range changes {
		change(config)
	}
	client := config.ListenClientUrls[0]
	var log bytes.Buffer
	member := exec.Command(os.Getenv("ETCD_PROGRAM"), flags(config)...)
	member.Stderr = &log
	if err := member.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		member.Process.Signal(os.Interrupt)
		member.Wait()
		if t.Failed() {
			t.Logf("%s", log.String())
		}
	})
	awaitListener(t, client.Host)
	settings := clientv3.Config{Endpoints: []string{client.String()}, DialTimeout: startTimeout}
	if client.Scheme == "https" {
		tls, err := config.ClientTLSInfo.ClientConfig()
		if err != nil {
			t.Fatal(err)
		}
		settings.TLS = tls
	}
	c, err := kubernetes.New(settings)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	// The tests count requests and have short deadlines, so the member must be serving already.
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	if _, err := c.KV.Get(ctx, "ready"); err != nil {
		t.Fatal(err)
	}
	lists := storagetesting.NewKubernetesRecorder(c.Kubernetes)
	c.KV, c.Kubernetes = storagetesting.NewKVRecorder(c.KV, lists), lists
	return c
}

// awaitListener spares the client its reconnection delay of one second.
func awaitListener(t T, address string) {
	for deadline := time.Now().Add(startTimeout); ; time.Sleep(10 * time.Millisecond) {
		connection, err := net.Dial("tcp", address)
		if err == nil {
			connection.Close()
			return
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

func flags(config *embed.Config) []string {
	client, peer := config.ListenClientUrls[0].String(), config.ListenPeerUrls[0].String()
	flags := []string{
		"--name", config.Name, "--data-dir", config.Dir, "--unsafe-no-fsync", "--log-level", "error",
		"--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
		"--initial-cluster", config.InitialCluster,
		"--watch-progress-notify-interval", config.WatchProgressNotifyInterval.String(),
	}
	tls := config.ClientTLSInfo
	if tls.CertFile != "" {
		flags = append(flags, "--cert-file", tls.CertFile, "--key-file", tls.KeyFile)
	}
	if tls.TrustedCAFile != "" {
		flags = append(flags, "--trusted-ca-file", tls.TrustedCAFile)
	}
	return flags
}

// freeURL requests a port from the test runner. test/support/ports.ts explains why it does not bind
// port 0.
func freeURL(t T) []url.URL {
	allocator, err := net.Dial("unix", os.Getenv("PORT_ALLOCATOR"))
	if err != nil {
		t.Fatal(err)
	}
	defer allocator.Close()
	port, err := io.ReadAll(allocator)
	if err != nil {
		t.Fatal(err)
	}
	return []url.URL{{Scheme: "http", Host: "127.0.0.1:" + string(port)}}
}
