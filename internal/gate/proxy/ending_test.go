// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// observedFleet has the meter and the log of a fleet's entry.
type observedFleet struct {
	*fleet
	meter traffic.Meter
	logMu sync.Mutex
	log   strings.Builder
}

func (f *observedFleet) Write(p []byte) (int, error) {
	f.logMu.Lock()
	defer f.logMu.Unlock()
	return f.log.Write(p)
}

func (f *observedFleet) logged() string {
	synctest.Wait()
	f.logMu.Lock()
	defer f.logMu.Unlock()
	return f.log.String()
}

// obeyPrompt responds as the prompt says.
func obeyPrompt(_, _ string, w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	has := func(word string) bool { return strings.Contains(string(body), word) }
	switch {
	case has("invalid"):
		http.Error(w, string(body), http.StatusBadRequest)
	case has("error"):
		http.Error(w, string(body), http.StatusInternalServerError)
	case has("silent"):
		<-r.Context().Done()
	case has("halfway"), has("whole"):
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, `data: {"choices":[{"text":" one"}]}`+"\n\n"+`data: {"choices":[{"text":" two"}]}`+"\n\n")
		if has("whole") {
			fmt.Fprint(w, `data: {"choices":[{"text":"","finish_reason":"stop"}]}`+"\n\ndata: [DONE]\n\n")
		}
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}
}

func observeFleet(t *testing.T, withApp bool, change ...func(*proxy.Config)) *observedFleet {
	t.Helper()
	f := &observedFleet{}
	logger := slog.New(slog.NewTextHandler(f, nil))
	f.fleet = startFleet(t, obeyPrompt, false, append(change, func(c *proxy.Config) {
		if c.Node == "n2" && !withApp {
			c.Logger = logger
			c.Traffic = &f.meter
		}
	})...)
	if withApp {
		f.entry = &gatetest.Node{}
		f.app, f.entry.Address = runAppGateWith(t, proxy.AppConfig{ID: "app", Logger: logger, Traffic: &f.meter})
		f.follow()
	}
	return f
}

// send asks for a completion, and leaves after the timeout.
func (f *observedFleet) send(key, model, prompt string, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(f.t.Context(), timeout)
	defer cancel()
	body := strings.NewReader(fmt.Sprintf(`{"model":%q,"stream":true,"prompt":"secret %s"}`, model, prompt))
	req, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+f.entry.Address+gatetest.TextPath, body)
	req.Header.Set("Api-Key", key)
	req.Header.Set("X-Request-Id", "ticket")
	client := http.Client{Transport: &http.Transport{DialContext: gatetest.DialContext, DisableKeepAlives: true}}
	if res, err := client.Do(req); err == nil {
		_, _ = io.Copy(io.Discard, res.Body)
		_ = res.Body.Close()
	}
}

func TestEnding_IsCountedAndLoggedOnce(t *testing.T) {
	const patient = 3 * time.Second
	for _, c := range []struct {
		key, model, prompt string
		timeout            time.Duration
		// want ends "GROUP/KEY/OUTCOME/REASON", and logged is part of the line.
		want, logged string
	}{
		{"all", "video", "", patient, "video/a/served/", ""},
		{"all", "video", "whole", patient, "video/a/served/", ""},
		{"old-secret", "video", "", patient, "//refused/key", `cause="the API key is missing or invalid"`},
		{"", "made-up", "", patient, "//refused/key", "request refused"},
		{"chat", "video", "", patient, "video/b/refused/forbidden", "may not use that model"},
		{"all", "chta", "", patient, "/a/refused/not_found", `group="" model=chta`},
		{"all", "video", "invalid", patient, "video/a/refused/invalid", "key_name=a code=400"},
		{"all", "video", "error", time.Minute, "video/a/failed/server", "request failed"},
		{"all", "video", "silent", patient, "video/a/abandoned/timeout", "group=video model=video"},
		{"all", "video", "silent", time.Second, "video/a/abandoned/canceled", "before any output"},
		{"all", "video", "halfway", patient, "video/a/abandoned/canceled", "during the response"},
	} {
		for _, withApp := range []bool{true, false} {
			t.Run(fmt.Sprint(c.want, " ", c.prompt, " app=", withApp), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := observeFleet(t, withApp)
					f.send(c.key, c.model, c.prompt, c.timeout)
					wait.Elapse(time.Second)

					rows := f.meter.LastMinute().GetOutcomes()
					if len(rows) != 1 || rows[0].GetCount() != 1 {
						t.Fatalf("counted %v", rows)
					}
					got := []string{rows[0].GetGroup(), rows[0].GetKey(), rows[0].GetOutcome(), rows[0].GetReason()}
					if !strings.HasSuffix(strings.Join(got, "/"), c.want) {
						t.Errorf("counted %v", rows)
					}
					log := f.logged()
					lines := strings.Count(log, "request_id=ticket")
					if lines != min(1, len(c.logged)) || !strings.Contains(log, c.logged) {
						t.Errorf("logged %s", log)
					}
					if strings.Contains(log, "secret") {
						t.Errorf("logged %s", log)
					}
				})
			})
		}
	}
}

func TestEnding_AFloodIsLimitedAndHidesNoOtherRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := observeFleet(t, true)
		const allowed, refused = 2, 1100
		began := time.Now()
		for range allowed + refused - 1 {
			f.send("twice", "chat", "", time.Second)
		}
		f.send("all", "chta", "", time.Second)
		wait.Elapse(time.Second)
		f.send("twice", "chat", "", time.Second)

		log := f.logged()
		lines := strings.Count(log, "reason=limit")
		skipped := 0
		for _, match := range regexp.MustCompile(`similar_not_logged=(\d+)`).FindAllStringSubmatch(log, -1) {
			count, _ := strconv.Atoi(match[1])
			skipped += count
		}
		if most := 1000 + int(5*time.Since(began).Seconds()); lines > most || lines+skipped != refused {
			t.Errorf("%d lines and %d skipped, want at most %d lines for %d requests", lines, skipped, most, refused)
		}
		if !strings.Contains(log, "model=chta") {
			t.Error("the other client's request has no line")
		}
	})
}

func TestAppGate_FollowsTheMembersAccessLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := observeFleet(t, true, func(c *proxy.Config) { c.AccessLog = true })
		f.send("all", "chat", "", time.Second)
		log := f.logged()
		if !strings.Contains(log, "msg=request request_id=ticket") || !strings.Contains(log, "key_name=a") {
			t.Errorf("logged %s", log)
		}
	})
}

func TestAppGate_NamesAKeyWithoutOptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "keys")
		writeErr := os.WriteFile(path, []byte("plain: all\n"), 0o600)
		f := observeFleet(t, true, func(c *proxy.Config) {
			var err error
			c.APIKeys, err = proxy.OpenAPIKeys(path)
			if err != nil || writeErr != nil {
				t.Fatal(writeErr, err)
			}
		})
		f.expect("POST /sleep", "{}", "403")
		if log := f.logged(); !strings.Contains(log, "key_name=plain code=403 reason=forbidden") {
			t.Errorf("logged %s", log)
		}
	})
}
