// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/status/problem"
)

// A rollout passes over a spare, which then tries the new version. One that cannot start is no
// cover. Requests outwait a slow start.
func TestSpare(t *testing.T) {
	const script = `[ -n "$CUDA_VISIBLE_DEVICES" ] && [ -e "$0/broken" ] && echo "error: no such device" && exit 1
[ -e "$0/slow" ] && sleep 15
exec "$@"`
	f := startSpareFleet(t, func(f *spareFleet, model, _ string) string {
		f.env = []string{"HANODE_GATE_HOLD_TIME=10s"}
		return fmt.Sprintf("preset: vllm, verbatim: true, replicas: %d, version: 'm:v1', command: "+
			"[sh, -c, %q, %q, env, 'MODEL={version}', %q, "+
			"-http, '%[5]s:{port}', -control, '%[5]s:0', -models, %s]",
			map[bool]int{true: 2, false: 1}[model == "a"],
			script, f.data, enginePath, "127.0.0.1", model)
	})
	ok := func(args ...string) string {
		t.Helper()
		r := f.hactl(args...)
		if r.code != 0 {
			t.Fatal(r)
		}
		return r.stdout
	}
	ok("model", "register", "m:v1", "--digest", "sha256:"+strings.Repeat("1", 64))
	ok("model", "register", "m:v2", "--digest", "sha256:"+strings.Repeat("2", 64))
	ok("group", "set", "a", "--model", "m:v1")
	f.awaitCalm()
	ok("rollout", "start", "a", "m:v2", "--bake", "1s", "--watch")
	f.expected = problem.FleetVersionDiffers // the fleet's file still names v1
	f.awaitCalm()
	st, _ := f.spares()
	for _, in := range st.GetInstances() {
		if in.GetGroup() == "a" && in.GetModel().GetVersion() != "v2" {
			t.Errorf("after the rollout: %v", in)
		}
	}

	broken := filepath.Join(f.data, "broken")
	if err := os.WriteFile(broken, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r := f.hactl("drill", "b", "--fault", "start-spares")
	if r.code != 1 || !strings.Contains(r.stderr, "hactl history b") {
		t.Error(r)
	}
	if history := f.hactl("history", "b"); !strings.Contains(history.stdout, "no such device") {
		t.Error(history)
	}
	status := f.hactl("status", "-o", "wide").stdout
	if !strings.Contains(status, "losing "+f.at[1]+" leaves b without a server") ||
		!strings.Contains(status, "group b: no standby could take over") {
		t.Errorf("status counts a spare that does not start:\n%s", status)
	}
	if err := os.Remove(broken); err != nil {
		t.Fatal(err)
	}
	f.awaitCalm()

	running := f.stream("c", 1, 200)
	running.await(t, 1)
	if err := os.WriteFile(filepath.Join(f.data, "slow"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	kill(t, f.processes(2)...)
	arriving := f.stream("c", 1, 10)
	arriving.await(t, 1)
	running.await(t, 1)
	arriving.finish(t)
	running.finish(t)
}

// A spare that is the primary yields only after streams that cannot move, although they outlast the
// drain time and the hold time.
func TestSpare_YieldsWithoutCutting(t *testing.T) {
	f := startSpareFleet(t, func(f *spareFleet, model, _ string) string {
		f.env = []string{"HANODE_GATE_HOLD_TIME=10s", "HANODE_GATE_RESUME=off"}
		return fmt.Sprintf("preset: vllm, verbatim: true, single_primary: true, command: "+
			"[%q, -http, '127.0.0.1:{port}', -control, '127.0.0.1:0', "+
			"-tokens-per-second, '5', -models, %s]",
			enginePath, model)
	})
	if r := f.hactl("group", "set", "a", "--drain", "2s"); r.code != 0 {
		t.Fatal(r)
	}
	kill(t, f.processes(0)...)
	f.awaitSpare("a", "serving")
	f.startHost(0)
	long, short := f.stream("a", 1, 5*40), f.stream("a", 1, 5)
	short.await(t, 3)
	kill(t, f.processes(1)...)
	f.awaitSpare("b", "serving")
	long.finish(t)
	short.finish(t)
}
