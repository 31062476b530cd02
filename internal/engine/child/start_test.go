// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestStart_WithoutTheRejectedFlag(t *testing.T) {
	t.Parallel()
	const script = `[ $# = 0 ] || { echo "vllm: error: unrecognized arguments: $*"; exit 2; }; echo $$ >$DIR/server; ` +
		`exec sleep 1000`
	withFlags := func(flags ...string) func(*Config) {
		return func(c *Config) { c.Command, c.Once = slices.Concat(c.Command, []string{"vllm"}, flags), true }
	}
	s := run(t, script, withFlags("--shutdown-timeout", "5"))
	pid(t, s.dir, "server")
	if failure := s.Startup().Failure; failure != "" {
		t.Error("an install would fail with:", failure)
	}
	s = run(t, script, withFlags("--shutdown-timeout", "30"))
	wait.Until(t, patience, func() error {
		if failure := s.Startup().Failure; !strings.Contains(failure, "--shutdown-timeout 30") {
			return fmt.Errorf("the operator's own flag must stay: %q", failure)
		}
		return nil
	})
}

func TestNew_WarnsOfTheFlagThatLogsPrompts(t *testing.T) {
	for flags, want := range map[string]bool{
		"--log-verbosity 2":    true,
		"-lv 2":                false,
		"--shutdown-timeout 5": false,
		"":                     false,
	} {
		var log strings.Builder
		_, err := New(Config{
			Command: strings.Fields("sh " + flags),
			Mark:    "m",
			Logger:  slog.New(slog.NewTextHandler(&log, nil)),
		})
		if err != nil || strings.Contains(log.String(), "logs every prompt") != want {
			t.Errorf("%q: %v, and the log has %q", flags, err, log.String())
		}
	}
}

func TestStart_InTurnOnASharedGPU(t *testing.T) {
	t.Parallel()
	on := func(gpus string) *server {
		gpus = strings.ReplaceAll(gpus, "GPU", fmt.Sprint("GPU-", os.Getpid())) // the locks are the host's
		return run(t, "exec sleep 1000", func(c *Config) {
			c.Command = append([]string{"env", "CUDA_VISIBLE_DEVICES=" + gpus}, c.Command...)
		})
	}
	waits := func(s *server) {
		wait.Until(t, patience, func() error {
			state, _ := s.State()
			if state.Life > 0 || !strings.Contains(state.Reason, "waiting for another model server") {
				return fmt.Errorf("it is %+v", state)
			}
			return nil
		})
	}
	first := on("GPUa")
	first.phase(Running, 1)
	second := on("GPUa,GPUb")
	waits(second)
	on("GPUc").phase(Running, 1)
	first.noteHealth(1, true, "")
	second.phase(Running, 1)
	third := on("GPUb")
	waits(third)
	_ = second.end()
	third.phase(Running, 1)
}

func TestGPUsOf(t *testing.T) {
	for command, want := range map[string]string{
		"vllm serve m":                           "7",
		"env HIP_VISIBLE_DEVICES=1,0 vllm":       "0 1",
		`docker run --gpus "device=2,3" i`:       "2 3",
		"podman run --device nvidia.com/gpu=4":   "4",
		"podman run --device nvidia.com/gpu=all": "7",
		"env CUDA_VISIBLE_DEVICES=-1 ollama":     "",
	} {
		if got := strings.Join(gpusOf(strings.Fields(command), []string{"CUDA_VISIBLE_DEVICES=7"}), " "); got != want {
			t.Errorf("%s: %q, want %q", command, got, want)
		}
	}
}

func TestStart_ATimedOutPromotionDoesNotKill(t *testing.T) {
	t.Parallel()
	compiling := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			w.WriteHeader(http.StatusGatewayTimeout)
		}
		_, _ = w.Write([]byte(`{"data": [{"id": "m"}]}`))
	}))
	defer compiling.Close()
	s := run(t, "exec sleep 1000", nil)
	s.phase(Running, 1)
	in, err := s.Attach(adapter.Config{Kind: "openai", Target: compiling.URL, Killable: true})
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	if _, err := in.Promote(t.Context(), adapter.Promotion{Group: "g", Epoch: 1, Lease: time.Minute}); err == nil {
		t.Fatal("it was promoted")
	}
	err = in.Demote(t.Context(), adapter.Demotion{Group: "g", Epoch: 1, Deadline: patience})
	if state, _ := s.State(); err != nil || state.Life != 1 || state.Phase != Running {
		t.Errorf("after the demotion: %+v, %v", state, err)
	}
}

func TestKill_LeavesNoSharedMemory(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("it needs python3")
	}
	segment := fmt.Sprint("hastate-test-", os.Getpid())
	t.Cleanup(func() { _ = os.Remove("/dev/shm/" + segment) })
	s := run(t, `exec python3 -c "
import os, time
from multiprocessing import shared_memory, resource_tracker
m = shared_memory.SharedMemory('`+segment+`', create=True, size=4096)
print(resource_tracker._resource_tracker._pid, file=open('$DIR/tracker', 'w'), flush=True)
time.sleep(1000)"`, nil)
	tracker := pid(t, s.dir, "tracker")
	wait.Until(t, patience, func() error { // it has started, and reads its pipe
		if stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", tracker)); !strings.Contains(string(stat), ") S ") {
			return fmt.Errorf("the tracker is %s", stat)
		}
		return nil
	})
	s.Leave()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if err := s.Kill(ctx, "it hangs"); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat("/dev/shm/" + segment); err == nil {
		t.Error("the segment is still there")
	}
}
