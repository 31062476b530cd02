// SPDX-License-Identifier: Apache-2.0

package serverlog

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestExcerpt(t *testing.T) {
	for output, want := range map[string]string{
		"a":                                  "a",
		"a|b|c":                              "b|c",
		"ValueError: x|a|b":                  "ValueError: x|a|b",
		"CUDA error: out of memory|#0|#1|#2": "CUDA error: out of memory|[...]|#1|#2",
		"a|panic: nil map|f()|g()|h()":       "panic: nil map|[...]|g()|h()",
		"SIGABRT: abort|PC=1|rax|rbx":        "SIGABRT: abort|[...]|rax|rbx",
		"ggml.c:7: GGML_ASSERT(n) failed|#0|#1|#2": "ggml.c:7: GGML_ASSERT(n) failed|[...]|#1|#2",

		"a|thread 'main' panicked at x.rs:2:5:|no shard|0: f|1: g|2: h": "thread 'main' panicked at x.rs:2:5:|no shard|[...]|1: g|2: h",

		"E error loading model: it is corrupted|failed|a|b": "E error loading model: it is corrupted|[...]|a|b",

		"1 RuntimeError: x|2 RuntimeError: x|EngineDeadError: See above for the root cause.|a|b": "2 RuntimeError: x|[...]|a|b",
		"AError: 1|BError: 2|CError: 3|DError: 4|a|b":                                            "BError: 2|CError: 3|DError: 4|a|b",
	} {
		got := Excerpt(strings.Split(output, "|"), 2)
		if strings.Join(got, "|") != want || !slices.Equal(Excerpt(got, 2), got) {
			t.Errorf("%s: got %q, and from that %q", output, got, Excerpt(got, 2))
		}
	}
}

func TestLog_BoundsTheOutput(t *testing.T) {
	var log Log
	for range MaxEvents {
		log.Crashed("exit code 1", strings.Fields("a b c d e"), true)
	}
	events := log.Events("chat", "n1")
	first := slices.IndexFunc(events, func(e *pb.ServerEvent) bool { return len(e.GetOutput()) == 5 })
	if first != MaxEvents-crashesWithOutput {
		t.Errorf("the events have output from number %d", first)
	}
	if got := log.Uptime("chat", "n1").GetLastEvent().GetOutput(); !slices.Equal(got, []string{"c", "d", "e"}) {
		t.Errorf("status has %q", got)
	}
}

func TestMergeLost(t *testing.T) {
	lost := func(node string, from, to int64) *pb.ServerEvent {
		return &pb.ServerEvent{NodeId: node, Kind: Unreachable, UnixMs: from, ReturnedUnixMs: to}
	}
	// One voter was frozen in between, and took two outages of n1 for one.
	events := []*pb.ServerEvent{
		lost("n1", 10, 100), lost("n1", 11, 30), lost("n1", 60, 80), lost("n2", 20, 0), lost("n2", 21, 40),
		{NodeId: "n1", Kind: Crashed, UnixMs: 15},
	}
	var got []string
	for _, e := range MergeLost(events) {
		got = append(got, fmt.Sprint(e.GetNodeId(), " ", e.GetUnixMs(), "-", e.GetReturnedUnixMs()))
	}
	if !slices.Equal(got, []string{"n1 10-30", "n1 15-0", "n2 20-40", "n1 60-80"}) ||
		events[0].GetReturnedUnixMs() != 100 {
		t.Errorf("got %q from %v", got, events)
	}
}
