// The clients of the parity test (test/e2e/parity.ts). The only argument is a plan, as JSON. The
// program prints a line once its clients are set up, runs them until it reads a line, and then
// prints what each one experienced, as JSON.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sync"
	"time"
)

// Limits the requests before and after a run, when the cluster has no fault.
const setupTimeout = 30 * time.Second

type plan struct {
	Endpoints []string
	TLS       *struct{ TrustedFile, CertFile, KeyFile string }
	// Root's JWT, if authentication is enabled.
	Token string
	// Unique to this run.
	Prefix  string
	Clients []spec
}

// spec is ClientSpec in test/e2e/parity/schedule.ts, which describes the fields.
type spec struct {
	Name, Kind, Transport                  string
	Members                                []int
	StartMs, DurationMs, TimeoutMs         int
	PerSecond                              float64
	Concurrency                            int
	ValueBytes, BytesPerSecond, TTLSeconds int
}

// A workload is what one client does.
type workload struct {
	// Returns when ctx is done and the requests in flight have finished.
	run func(ctx context.Context)
	// Optional. Runs after all clients have stopped.
	verify func()
}

// report is ClientReport in test/e2e/parity/run.ts.
type report struct {
	mutex       sync.Mutex
	lastSuccess time.Time
	Metrics     map[string]int64 `json:"metrics"`
	Errors      map[string]int   `json:"errors"`
	Violations  []string         `json:"violations"`
}

func (r *report) add(metric string, amount int64) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.Metrics[metric] += amount
}

func (r *report) fail(metric string, err error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.Metrics[metric]++
	r.Errors[err.Error()]++
}

func (r *report) violate(format string, args ...any) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.Violations = append(r.Violations, fmt.Sprintf(format, args...))
}

// endOutage records the time since the previous call.
func (r *report) endOutage() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if !r.lastSuccess.IsZero() {
		r.Metrics["outageMs"] = max(r.Metrics["outageMs"], time.Since(r.lastSuccess).Milliseconds())
	}
	r.lastSuccess = time.Now()
}

func main() {
	var p plan
	check(json.Unmarshal([]byte(os.Args[1]), &p))
	acknowledged := &writeLog{revisions: map[string]int64{}}
	observer := dialGRPC(p, spec{Members: []int{0, 1, 2}})
	reports := map[string]*report{}
	var workloads []workload
	for _, s := range p.Clients {
		r := &report{Metrics: map[string]int64{}, Errors: map[string]int{}, Violations: []string{}}
		reports[s.Name] = r
		c := &client{spec: s, report: r, plan: p, acknowledged: acknowledged, observer: observer}
		workloads = append(workloads, c.prepare())
	}
	fmt.Println("ready")

	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for i, s := range p.Clients {
		running.Go(func() {
			time.Sleep(milliseconds(s.StartMs))
			clientCtx := ctx
			if s.DurationMs > 0 {
				var cancel context.CancelFunc
				clientCtx, cancel = context.WithTimeout(context.Background(), milliseconds(s.DurationMs))
				defer cancel()
			}
			workloads[i].run(clientCtx)
		})
	}
	_, err := bufio.NewReader(os.Stdin).ReadString('\n')
	check(err)
	stop()
	isStopping.Store(true)
	running.Wait()
	for _, w := range workloads {
		if w.verify != nil {
			running.Go(w.verify)
		}
	}
	running.Wait()
	for _, r := range reports {
		// Watches and renewals are still running.
		r.mutex.Lock()
	}
	check(json.NewEncoder(os.Stdout).Encode(reports))
}

func milliseconds(count int) time.Duration {
	return time.Duration(count) * time.Millisecond
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// must sends a request outside the run, and exits if it fails.
func must[T any](request func(context.Context) (T, error)) T {
	ctx, cancel := context.WithTimeout(context.Background(), setupTimeout)
	defer cancel()
	response, err := request(ctx)
	check(err)
	return response
}
