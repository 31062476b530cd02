// SPDX-License-Identifier: Apache-2.0

package child

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/engine/serverlog"
	"github.com/hastate/hastate/internal/testutil/signals"
	"github.com/hastate/hastate/internal/testutil/wait"
)

const torchOutOfMemory = "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 1.31 GiB."

// imitateProcessList puts an nvidia-smi on PATH that shows some lines for GPU 3.
func imitateProcessList(t *testing.T, lines string) {
	t.Helper()
	dir := t.TempDir()
	script := fmt.Sprintf("#!/bin/sh\n[ \"$3 $4\" = '-i 3' ] && printf '%s'\n", lines)
	if err := os.WriteFile(filepath.Join(dir, NvidiaSMI), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

func (s *server) awaitProblem(pattern string) {
	s.t.Helper()
	wait.Until(s.t, patience, func() error {
		if got := fmt.Sprint(s.history.Problems("chat", "n1")); !regexp.MustCompile(pattern).MatchString(got) {
			return fmt.Errorf("the problems are %s, want %s", got, pattern)
		}
		return nil
	})
}

func TestShortage_NamesTheProcessesAndTheNextTry(t *testing.T) {
	imitateProcessList(t, "71, 512, VLLM::EngineCore\n72, 61440, /opt/env/bin/python3\n")
	script := "CUDA_VISIBLE_DEVICES=3; [ -e $DIR/free ] || { echo " + torchOutOfMemory + "; exit 1; }; " + idle
	s := run(t, script, func(c *Config) { c.Crashes = 1 })
	s.awaitProblem(`lack of GPU memory, which is held by process 72 python3 \(60.0 GiB\), ` +
		`process 71 VLLM::EngineCore \(0.5 GiB\); the next try is at \d\d:\d\d:\d\d UTC.*stop what`)

	if err := os.WriteFile(filepath.Join(s.dir, "free"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s.Again()
	s.awaitProblem("the next try is running")
	attachTo(t, s)
	s.awaitProblem(`^\[\]$`)
}

func TestShortage_EndsWithAnotherFailure(t *testing.T) {
	imitateProcessList(t, "")
	script := "CUDA_VISIBLE_DEVICES=3; [ -e $DIR/free ] || echo " + torchOutOfMemory + "; exit 1"
	s := run(t, script, func(c *Config) { c.Crashes = 1 })
	s.awaitProblem("lack of GPU memory; the next try is at .*see what else uses its GPU")

	if err := os.WriteFile(filepath.Join(s.dir, "free"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s.Again()
	s.awaitProblem(`^\[\]$`)
}

// A process that is not reaped stands in for one whose driver takes long to free its memory.
func TestStart_WaitsForTheMemoryOfAnExitingProcess(t *testing.T) {
	dir := t.TempDir()
	list := filepath.Join(dir, "list")
	queries := filepath.Join(dir, "queries")
	imitateProcessList(t, fmt.Sprintf("'\"$(cat %s; echo >>%s)\"'", list, queries))
	show := func(pid int) {
		t.Helper()
		if err := os.WriteFile(list, fmt.Appendf(nil, "%d, 100, python3\n", pid), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	exiting := startDaemon(t, "none")
	signals.Send(t, exiting, syscall.SIGKILL)
	dead(t, exiting)

	// expectWait lets the node ask three times, and then has a living process in place of the other.
	expectWait := func(s *server, life uint64) {
		t.Helper()
		wait.Until(t, patience, func() error {
			if asked, _ := os.ReadFile(queries); len(asked) < 3 {
				return fmt.Errorf("it has asked %d times", len(asked))
			}
			return nil
		})
		if state, _ := s.State(); state.Life >= life {
			t.Errorf("life %d has not waited", life)
		}
		show(os.Getpid())
		s.phase(Running, life)
		_ = os.Remove(queries)
	}

	show(exiting)
	s := run(t, "CUDA_VISIBLE_DEVICES=3; echo $PPID >$DIR/keeper; "+idle, nil)
	expectWait(s, 1) // what a former node has left

	show(exiting)
	signals.Send(t, pid(t, s.dir, "keeper"), syscall.SIGKILL)
	expectWait(s, 2)
}

func TestOutOfGPUMemory(t *testing.T) {
	for output, want := range map[string]bool{
		torchOutOfMemory: true,
		"torch.AcceleratorError: CUDA error: out of memory":                                                   true,
		"ValueError: Free memory on device cuda:0 (1.2/139.8 GiB) on startup is less than desired GPU memory": true,
		"ValueError: No available memory for the cache blocks. Try increasing `gpu_memory_utilization`":       true,
		"RuntimeError: Not enough memory. Please try to increase --mem-fraction-static.":                      true,
		"allocating 4403.49 MiB on device 0: cudaMalloc failed: out of memory":                                true,
		"RuntimeError: GPU driver error 2: out of memory":                                                     true,
		"KV cache is needed, which is larger than the available KV cache memory (0.5 GiB).":                   true,
		"RuntimeError: DefaultCPUAllocator: can't allocate memory":                                            false,
		"using CUDA\nfatal error: runtime: out of memory":                                                     false,
		"torch.AcceleratorError: CUDA error: device-side assert triggered":                                    false,
	} {
		if got := outOfGPUMemory.MatchString(output); got != want {
			t.Errorf("%q: got %v, want %v", output, got, want)
		}
	}
}

func TestParseGPUProcesses(t *testing.T) {
	got := parseGPUProcesses("WARNING: infoROM is corrupted\n" +
		"7, 100, /usr/bin/python3\n8, [N/A], [Not Found]\n7, 50, /usr/bin/python3\n9, 1, /opt/a\x1b --key=a/secret\n")
	want := []serverlog.GPUProcess{{PID: 7, Name: "python3", MiB: 150}, {PID: 8}, {PID: 9, Name: "a ", MiB: 1}}
	if !slices.Equal(got, want) {
		t.Errorf("got %#v, want %#v", got, want)
	}
}
