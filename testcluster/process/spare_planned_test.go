// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// Rollouts and switchovers of a model with one server use its spare, and a reload leaves a spare
// as it was.
func TestSpare_PlannedChanges(t *testing.T) {
	const script = `[ -n "$CUDA_VISIBLE_DEVICES" ] && echo "$1" >>"$0"
[ "$1" = bad ] && echo "error: corrupt weights" && exit 1
shift; exec "$@"`
	f := startSpareFleet(t, func(f *spareFleet, model, _ string) string {
		return fmt.Sprintf("preset: vllm, verbatim: true, version: 'm:v1', command: "+
			"[sh, -c, %q, %q, '{version}', %q, -http, '127.0.0.1:{port}', -control, '127.0.0.1:0', -models, %s]",
			script, filepath.Join(f.data, "starts-"+model), enginePath, model)
	})
	hactl := func(wantSuccess bool, args ...string) string {
		t.Helper()
		r := f.hactl(args...)
		if (r.code == 0) != wantSuccess {
			t.Fatal(r, f.hactl("status"))
		}
		return r.stdout + r.stderr
	}
	spareStarts := func(model string) string {
		text, _ := os.ReadFile(filepath.Join(f.data, "starts-"+model))
		return string(text)
	}
	for i, version := range []string{"v1", "v2", "bad"} {
		hactl(true, "model", "register", "m:"+version, "--digest", "sha256:"+strings.Repeat(strconv.Itoa(i), 64))
	}
	hactl(true, "group", "set", "a", "--model", "m:v1")

	startsOfC := spareStarts("c")
	spareOfC := f.processes(3)[3]
	if r := runProgram(t, []string{"HOME=" + f.data}, hanodePath, "reload", strconv.Itoa(spareOfC.Pid())); r.code != 0 {
		t.Fatal(r)
	}
	f.awaitCalm()
	if spareStarts("c") != startsOfC {
		t.Error("a reload has started the spare")
	}

	load := f.stream("a", 2, 10)
	if out := hactl(false, "rollout", "start", "a", "m:bad", "--watch"); !strings.Contains(out, "hactl history a") {
		t.Error(out)
	}
	if history := hactl(true, "history", "a"); !strings.Contains(history, "corrupt weights") {
		t.Error(history)
	}
	f.awaitCalm()
	before := spareStarts("a")
	hactl(true, "rollout", "start", "a", "m:v2", "--bake", "1s", "--watch")
	if starts := strings.TrimPrefix(spareStarts("a"), before); starts != "v2\n" {
		t.Errorf("the rollout started the spare with %q, want only the new version", starts)
	}

	// The GPU goes to the next change at once.
	other := f.stream("b", 2, 10)
	if out := hactl(true, "switchover", "b"); !strings.Contains(out, "b-spare") {
		t.Error(out)
	}
	if s := f.awaitSpare("b", "serving"); !s.GetReserved() {
		t.Errorf("after a switchover to it: %v", s)
	}
	hactl(true, "switchover", "b")

	hactl(true, "rollout", "rollback", "a", "--watch")
	st, _ := f.spares()
	for _, in := range st.GetInstances() {
		if in.GetGroup() == "a" && in.GetModel().GetVersion() != "v1" {
			t.Errorf("after the rollback: %v", in)
		}
	}
	load.await(t, 2)
	load.finish(t)
	other.finish(t)
	t.Logf("the longest pauses: %v in rollouts, %v in switchovers", load.pause, other.pause)
}
