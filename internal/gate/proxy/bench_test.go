// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// BenchmarkLatency is a small request to the instance itself, through the gate beside it, and
// through two gates. The p50 and p99 are of single requests.
func BenchmarkLatency(b *testing.B) {
	w := gatetest.NewWorld(b)
	primary, other := w.Add("n1", gatetest.Tell("n1", nil)), w.Add("n2", nil)
	w.Serve(primary, 7)
	for _, c := range []struct{ name, url string }{
		{"direct", primary.Instance.URL},
		{"beside", "http://" + primary.Address},
		{"two-gates", "http://" + other.Address},
	} {
		b.Run(c.name, func(b *testing.B) {
			client := &http.Client{Transport: &http.Transport{}}
			defer client.CloseIdleConnections()
			took := make([]time.Duration, 0, 1<<16)
			for b.Loop() {
				began := time.Now()
				res, err := client.Post(c.url, "application/json", strings.NewReader(`{"prompt":"x"}`))
				if err != nil {
					b.Fatal(err)
				}
				_, _ = io.Copy(io.Discard, res.Body)
				res.Body.Close()
				took = append(took, time.Since(began))
			}
			slices.Sort(took)
			b.ReportMetric(float64(took[len(took)/2].Microseconds()), "p50-us")
			b.ReportMetric(float64(took[len(took)*99/100].Microseconds()), "p99-us")
		})
	}
}

// BenchmarkResume compares undisturbed streams through two gates. The server flushes each event as
// fast as it can. The modes alternate, so that load on the machine affects both.
func BenchmarkResume(b *testing.B) {
	const events = 1000
	mux, w := http.NewServeMux(), gatetest.NewWorld(b)
	mux.HandleFunc(gatetest.ChatPath, func(w http.ResponseWriter, r *http.Request) {
		gatetest.Respond(w, r, "text/event-stream", gatetest.RoleChunk)
		for range events {
			_, _ = io.WriteString(w, gatetest.TextChunk)
			_ = http.NewResponseController(w).Flush()
		}
		_, _ = io.WriteString(w, gatetest.LastChunks)
	})
	w.Serve(w.Add("n1", mux), 7)
	gates := []*gatetest.Node{
		w.Add("off", nil, gatetest.WithResume(resume.Never)),
		w.Add("auto", nil, gatetest.WithResume(resume.Auto)),
	}
	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	var took [2]time.Duration
	for b.Loop() {
		for i, n := range gates {
			began := time.Now()
			res, err := client.Post(
				"http://"+n.Address+gatetest.ChatPath,
				"application/json",
				strings.NewReader(`{"messages":[]}`),
			)
			if err != nil {
				b.Fatal(err)
			}
			if _, err := io.Copy(io.Discard, res.Body); errors.Join(err, res.Body.Close()) != nil {
				b.Fatal(err)
			}
			took[i] += time.Since(began)
		}
	}
	b.ReportMetric(float64(b.N*events)/took[1].Seconds(), "events/s")
	b.ReportMetric(took[0].Seconds()/took[1].Seconds(), "auto/off")
}
