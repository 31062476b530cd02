// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bufio"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/base/proc"
)

// TestAppGate_MixedReleases runs a directory that the last release wrote, with its application gate
// beside new members, and the reverse. A stream for an alias must survive the loss of its server.
func TestAppGate_MixedReleases(t *testing.T) {
	programs := buildRelease(t, lastRelease)
	t.Parallel() // after the build, which would starve the clusters of other tests
	old := filepath.Join(programs, "hanode")
	for name, use := range map[string]struct{ members, gate string }{
		"old gate":    {hanodePath, old},
		"old members": {old, hanodePath},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			apis := addresses(t, 2)
			engines := map[string]*proc.Process{}
			f := initFleet(t, filepath.Join(programs, "hactl"), 2,
				fmt.Sprintf("{chat: {preset: vllm, names: [fake-1b, gpt-4o], urls: ['http://%s', 'http://%s']}}",
					apis[0], apis[1]))
			for _, api := range apis {
				engines[api] = start(t, proc.Spec{Name: "server " + api, Path: enginePath, Args: []string{
					"-dialect", "vllm", "-http", api, "-control", "127.0.0.1:0", "-tokens-per-second", "20",
				}})
			}
			f.startNodes(t, use.members)
			url := f.startAppGate(t, use.gate) + "/v1/completions"
			eventuallyWithin(t, startTimeout, "both servers", func() error {
				is := func(host int, role string) error {
					return expectOK(t.Context(), http.MethodGet, fmt.Sprintf("http://%s:7102/%s", f.at[host], role), "")
				}
				if is(0, "primary") == nil {
					return is(1, "standby")
				}
				return errors.Join(is(0, "standby"), is(1, "primary"))
			})
			want := streamAlias(t, f, url, func() {})
			got := streamAlias(t, f, url, func() { kill(t, engines[busyServer(t, f, apis)]) })
			if got != want {
				t.Errorf("after the loss of its server, the stream has %q, want %q", got, want)
			}
			f.key = "a-wrong-key-0123456789"
			_, err := f.send(t, http.MethodPost, url, `{"model":"gpt-4o","prompt":"hello"}`)
			if err == nil || !strings.Contains(err.Error(), "401") { //nolint:bodyclose // it fails
				t.Errorf("with a wrong key: %v", err)
			}
		})
	}
}

// streamAlias returns the text of a whole stream. It calls begun at the first event.
func streamAlias(t *testing.T, f localFleet, url string, begun func()) (text string) {
	res, err := f.send(t, http.MethodPost, url,
		`{"model":"gpt-4o","prompt":"Once upon a time","max_tokens":60,"temperature":0,"stream":true}`)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	lines := bufio.NewScanner(res.Body)
	for lines.Scan() {
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		switch {
		case !ok:
			continue
		case data == "[DONE]" && text != "":
			return text
		case gjson.Get(data, "model").Str != "gpt-4o":
			t.Fatalf("unexpected event %s", data)
		case text == "":
			begun()
		}
		text += gjson.Get(data, "choices.0.text").Str
	}
	t.Fatalf("the stream ended after %q: %v", text, lines.Err())
	return ""
}

var runningGauge = regexp.MustCompile(`(?m)^vllm:num_requests_running\S* [1-9]`)

// busyServer returns the address of the only server that runs a request.
func busyServer(t *testing.T, f localFleet, apis []string) string {
	var busy []string
	eventually(t, "one busy server", func() error {
		busy = nil
		for _, api := range apis {
			res, err := f.send(t, http.MethodGet, "http://"+api+"/metrics", "")
			if err != nil {
				return err
			}
			if runningGauge.MatchString(readAll(res.Body)) {
				busy = append(busy, api)
			}
			_ = res.Body.Close() // it was read
		}
		if len(busy) != 1 {
			return fmt.Errorf("%q are busy", busy)
		}
		return nil
	})
	return busy[0]
}
