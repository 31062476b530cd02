// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/gguf"
)

// slowLines yields one line at a time, and pauses before each event.
type slowLines struct {
	io.Closer
	lines *bufio.Reader
	rest  []byte
}

func (s *slowLines) Read(p []byte) (n int, err error) {
	if len(s.rest) == 0 {
		s.rest, err = s.lines.ReadBytes('\n')
		if len(s.rest) > 1 {
			_ = retry.Sleep(context.Background(), 50*time.Millisecond) // a GPU's step
		} else if len(s.rest) == 0 {
			return 0, err
		}
	}
	n = copy(p, s.rest)
	s.rest = s.rest[n:]
	return n, nil
}

// slowRelay gives a server on a shared CPU the pace of one with its own GPU, and returns its URL.
func slowRelay(t *testing.T, upstream string) string {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: upstream})
	proxy.Transport, proxy.ErrorLog = &http.Transport{DisableKeepAlives: true}, log.New(io.Discard, "", 0)
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	proxy.ModifyResponse = func(res *http.Response) error {
		if strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream") {
			res.Body = &slowLines{Closer: res.Body, lines: bufio.NewReader(res.Body)}
		}
		return nil
	}
	relay := httptest.NewServer(proxy)
	t.Cleanup(func() { _ = relay.Config.Close() })
	return relay.URL
}

// TestSpareWithLlamaCpp has three models with one llama-server each, and one spare for all of them.
func TestSpareWithLlamaCpp(t *testing.T) {
	if *llamaServerPath == "" {
		t.Skip("it needs llama.cpp: use make test-spares")
	}
	const slots, tokens = 2, 60
	f := startSpareFleet(t, func(f *spareFleet, model, host string) string {
		file := filepath.Join(f.data, model+".gguf")
		if err := os.WriteFile(file, gguf.Tiny(uint64(model[0])), 0o600); err != nil {
			t.Fatal(err)
		}
		placement := func() string {
			address := addresses(t, 1)[0]
			_, port, _ := net.SplitHostPort(address)
			return fmt.Sprintf(
				"{target: %q, command: [%q, -m, %q, --port, %q, -np, '%d', -t, '1', --metrics, --offline]}",
				slowRelay(t, address), *llamaServerPath, file, port, slots,
			)
		}
		return fmt.Sprintf("preset: llamacpp, per_host: {%s: %s, %s: %s}", host, placement(), f.at[3], placement())
	})
	status := f.hactl("status").stdout
	t.Log(status)
	for _, want := range []string{
		"covers a (last start",
		fmt.Sprintf("losing %s and %s leaves a or b without a server", f.at[0], f.at[1]),
	} {
		if !strings.Contains(status, want) {
			t.Errorf("status lacks %q", want)
		}
	}
	r := f.hactl("drill", "b", "--fault", "start-spares")
	if r.code != 0 || !strings.Contains(r.stdout, "standing by") {
		t.Error(r)
	}

	t.Run("each host is lost in turn", func(t *testing.T) {
		for host, model := range spareModels {
			l := f.stream(model, slots, tokens)
			l.await(t, slots)
			f.pass(time.Second) // into the next streams
			how := "killed"
			if host == 1 { // its connections stay open
				how = "frozen"
				for _, p := range f.processes(host) {
					send(t, p, syscall.SIGSTOP)
				}
			} else {
				kill(t, f.processes(host)...)
			}
			start := time.Duration(f.awaitSpare(model, "serving").GetLastStartMs()) * time.Millisecond
			l.await(t, slots)
			if host == 1 {
				kill(t, f.processes(host)...)
			}
			f.startHost(host)
			f.awaitSpare(model, "standing by")
			l.finish(t)
			t.Logf("%s's host %s: %d streams, %d failed; longest pause %v, start %v",
				model, how, l.complete, len(l.failures), l.pause.Round(time.Millisecond), start)
			if l.pause > start+5*time.Second {
				t.Error("the pause exceeds the start by more than 5 s")
			}
		}
	})

	t.Run("overload, then another model's failure", func(t *testing.T) {
		f.awaitCalm()
		began, busy := time.Now(), f.stream("a", 3*slots, tokens)
		alone := busy.rate(t, 3*slots)
		start := time.Duration(f.awaitSpare("a", "serving").GetLastStartMs()) * time.Millisecond
		joined := time.Since(began)
		busy.await(t, 2*slots)
		both := busy.rate(t, 8*slots)
		t.Logf("the spare served after %v (start %v); %.1f tokens/s, then %.1f: up by %.2f servers",
			joined.Round(time.Millisecond), start, alone, both, both/alone-1)
		if joined > time.Minute+start || both < 1.8*alone {
			t.Error("want it to serve within a minute and its start, and to add 0.8 servers")
		}
		other := f.stream("b", slots, tokens)
		other.await(t, slots)
		kill(t, f.processes(1)...)
		f.awaitSpare("b", "serving")
		other.await(t, slots)
		busy.await(t, slots)
		t.Log(f.hactl("status").stdout)
		if history := f.hactl("history", "a").stdout; !strings.Contains(history, "group b needs the GPU") {
			t.Errorf("the history lacks the move:\n%s", history)
		}
		busy.finish(t)
		other.finish(t)
		t.Logf("it yielded: %d and %d streams, %d failed; b's longest pause %v",
			busy.complete, other.complete, len(busy.failures)+len(other.failures), other.pause.Round(time.Millisecond))
	})
}
