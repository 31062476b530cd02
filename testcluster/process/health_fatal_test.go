// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// TestHealthFatalStream sends vLLM a stream that kills its engine at each word. vLLM reports
// that inside a response with status 200. The client tries three times, as the SDKs do.
func TestHealthFatalStream(t *testing.T) {
	const tag, tries = "fatal", 3
	_, command := scriptedVLLM.prepare(t)
	command[slices.Index(command, serverPort)] = "{port}"
	servers := []scriptedHost{{dir: t.TempDir()}, {dir: t.TempDir()}}
	f := startUpFleet(t, object{"preset": "vllm", "command": command}, func(host int) object {
		return object{"env": object{"SCRIPT_DIR": servers[host].dir}}
	})
	chat := func() (string, error) {
		s := f.stream(within(t), chatStreams, newConversation(), shortAnswer, nil)
		return s.host, s.err
	}
	for _, h := range servers {
		h.hold(t)
	}
	f.awaitBoth(t, chat)

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	crashes := make(chan int, 1)
	go func() { crashes <- killEnginesAt(ctx, tag, servers) }()

	var last timedStream
	for try := range tries {
		call, cancel := context.WithTimeout(ctx, startTimeout)
		last = f.stream(call, chatStreams, "hold "+tag+" at text for now", 200, nil)
		cancel()
		t.Logf("try %d: %q, then %v", try+1, last.text, last.err)
		f.awaitBoth(t, chat) // other requests are served as before, and the next try meets a live engine
	}
	if last.err == nil || !strings.Contains(last.err.Error(), "crashed again with this request") {
		t.Errorf("the last try does not name the cause: %v", last.err)
	}

	stop()
	if got := <-crashes; got != 2+tries {
		t.Errorf("it caused %d crashes, want two and one for each try", got)
	}
}

// killEnginesAt kills each engine that holds the request with a tag, until ctx ends. It returns
// their number.
func killEnginesAt(ctx context.Context, tag string, servers []scriptedHost) int {
	killed := map[int]bool{}
	for retry.Sleep(ctx, 20*time.Millisecond) == nil {
		for _, h := range servers {
			if pid := h.held()[tag]; pid != 0 && !killed[pid] {
				killed[pid] = true
				_ = syscall.Kill(pid, syscall.SIGKILL) // its node may have been faster
			}
		}
	}
	return len(killed)
}
