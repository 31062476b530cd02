// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/tidwall/gjson"
)

var (
	fastAPIPython = flag.String("fastapi-python", "",
		"Python with FastAPI and uvicorn, for TestHealthOverload; empty: it is skipped")
	overloadDuration = flag.Duration("overload", time.Minute, "how long TestHealthOverload sends batches")
)

// overloadWorkers each have a batch running at all times. The two servers run one each, so this
// is more than ten times their capacity, and a health check waits for about 16 s.
const overloadWorkers = 32

// TestHealthOverload has an indexing job saturate two embedding servers that block their event
// loops. They work all the time, so neither may be restarted, and no batch may fail.
func TestHealthOverload(t *testing.T) {
	if *fastAPIPython == "" {
		t.Skip("it needs FastAPI: use make test-health")
	}
	program, err := filepath.Abs("../scripted/blocking_embedder.py")
	if err != nil {
		t.Fatal(err)
	}
	f := startUpFleet(t, object{"preset": "openai", "command": []string{*fastAPIPython, program, "{port}"}}, nil)
	f.awaitBoth(t, func() (string, error) { return f.embedBatch(within(t)) })
	servers := map[string]int{}
	for _, host := range f.hosts {
		servers[host] = serverPid(t, host, program)
	}

	var mu sync.Mutex
	var failures []error
	var longest time.Duration
	answered := map[string]int{}
	began := time.Now()
	var workers sync.WaitGroup
	for range overloadWorkers {
		workers.Go(func() {
			// A worker that fails at once must not spin.
			pace := time.NewTicker(time.Second)
			defer pace.Stop()
			for time.Since(began) < *overloadDuration {
				sent := time.Now()
				host, err := f.embedBatch(t.Context())
				mu.Lock()
				longest = max(longest, time.Since(sent))
				if err != nil {
					failures = append(failures, err)
				} else {
					answered[host]++
				}
				mu.Unlock()
				<-pace.C
			}
		})
	}
	workers.Wait()

	t.Logf("in %.0f s, the servers answered %d and %d batches, and %d failed; the longest took %.0f s",
		time.Since(began).Seconds(), answered[f.hosts[0]], answered[f.hosts[1]], len(failures), longest.Seconds())
	if len(failures) > 0 {
		t.Errorf("the first failure: %v", failures[0])
	}
	for host, pid := range servers {
		if !lives(pid) {
			t.Errorf("the server on %s was restarted", host)
		}
	}
}

// embedBatch sends a batch of two texts, and returns the host that answered.
func (f *upFleet) embedBatch(ctx context.Context) (host string, err error) {
	batch := fmt.Sprintf(`{"model": %q, "input": [%q, %q]}`, realModel, rand.Text(), rand.Text())
	res, err := f.request(ctx, http.MethodPost, "/v1/embeddings", batch)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return "", err
	}
	if gjson.GetBytes(body, "data.#").Int() != 2 {
		return "", fmt.Errorf("want two embeddings: %s", body)
	}
	return servingHost(res), nil
}
