// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/metrictest"
)

func TestMetrics_FirstByteAndHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/missing" {
				w.WriteHeader(http.StatusNotFound)
			}
			fmt.Fprint(w, "body")
		}))
		done := make(chan error, 1)
		go func() {
			_, _, err := gatetest.TryAsk(t, n, http.MethodGet, "/held", "")
			done <- err
		}()
		gatetest.Until(t, func() error {
			if n.Held() == 0 {
				return errors.New("no request is held")
			}
			return nil
		})
		w.Serve(n, 1)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		gatetest.Ask(t, n, http.MethodGet, "/", "")
		gatetest.Ask(t, n, http.MethodGet, "/missing", "")
		gatetest.Until(t, func() error {
			if left := n.Requests(); left > 0 {
				return fmt.Errorf("%d requests in progress", left)
			}
			return nil
		})
		samples := metrictest.Scrape(t, n.Gate.Collectors()...)
		metrictest.Expect(t, samples, map[string]float64{
			`hastate_gate_first_byte_seconds_count{group="default"}`: 2,
			`hastate_gate_held_seconds_count{group="default"}`:       1,
		})
		sum := func(name string) float64 { return samples["hastate_gate_"+name+`_seconds_sum{group="default"}`] }
		held, first, whole := sum("held"), sum("first_byte"), sum("request")
		if held <= 0 || first < held || whole < first {
			t.Errorf("held %v s, first byte %v s, whole request %v s: want increasing times", held, first, whole)
		}
	})
}

func TestLogAndMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		w := gatetest.NewWorld(t)
		n1 := w.Add("n1", gatetest.Echo)
		entry := w.Add("n2", nil, func(c *proxy.Config) {
			c.AccessLog, c.Logger = true, slog.New(slog.NewTextHandler(&log, nil))
		})
		w.Serve(n1, 7)
		entry.ConnectPeer(t, "n1")
		gatetest.Ask(t, entry, "POST", "/v1/completions?key=secret", "x", "X-HA-Group", "default")
		gatetest.Ask(t, entry, "HEAD", "/", "") // net/http's way
		gatetest.Ask(t, n1, "POST", "/", "", "X-HA-Group", "default")
		entry.Stop() // all is counted then
		n1.Stop()
		text := log.String()
		if !strings.Contains(text, "path=/v1/completions ") ||
			!strings.Contains(text, "method=HEAD ") ||
			!strings.Contains(text, "code=200") ||
			strings.Count(text, "answered_by=n1") != 2 ||
			strings.Contains(text, "secret") {
			t.Errorf("the log says %q", text)
		}
		for _, values := range []map[string]string{entry.Figures(), n1.Figures()} {
			got := values["hastate_gate_requests_total"]
			if !strings.Contains(got, `value:"200"`) || !strings.Contains(got, `value:"default"`) {
				t.Errorf("requests: %s of %v", got, values)
			}
		}
	})
}

// Each request is counted once, for its group and with its code, also if many come on one
// connection.
func TestMetrics_EachOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, "some")
			if r.URL.Path != "/" {
				_ = http.NewResponseController(w).Flush()
			}
			if r.URL.Path == "/breaks" {
				panic(http.ErrAbortHandler)
			}
		}), func(c *proxy.Config) {
			other := c.Instances[0]
			other.Group = "other"
			c.Instances = append(c.Instances, other)
		})
		w.Serve(n, 7)
		v := gatetest.VisitAgain(t, n)
		for _, path := range []string{"/", "/chunks", "/", "/breaks"} {
			for _, group := range []string{"default", "other"} {
				v.Send("GET " + path + " HTTP/1.1\r\nHost: h\r\nX-HA-Group: " + group + "\r\n\r\n")
				res, err := http.ReadResponse(v.Reader, nil)
				if err != nil {
					t.Fatal(err)
				}
				if _, err := io.ReadAll(res.Body); err != nil {
					v = gatetest.VisitAgain(t, n)
				}
			}
		}
		n.Stop() // all is counted then
		for name, want := range map[string]string{
			"hastate_gate_requests_total": "default 200: 7, other 200: 4",
			"hastate_gate_broken_total":   "default: 1, other: 1",
		} {
			if got := n.Totals(name); got != want {
				t.Errorf("%s: %s, not %s", name, got, want)
			}
		}
	})
}
