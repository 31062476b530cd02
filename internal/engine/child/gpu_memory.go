// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/serverlog"
)

const (
	// queryTimeout is how long nvidia-smi may delay a restart.
	queryTimeout = 5 * time.Second
	// releasePatience is how long a start waits for an exiting process to free its GPU memory. It may
	// be another program's, and stuck.
	releasePatience = 15 * time.Second
	releaseInterval = 250 * time.Millisecond
	// maxProcessName is how much of a process's name is shown.
	maxProcessName = 40
)

var (
	// outOfGPUMemory matches what servers print when a start finds too little GPU memory.
	outOfGPUMemory = regexp.MustCompile(`(?i)` + strings.Join([]string{
		// PyTorch, llama.cpp and ONNX Runtime
		`(?:CUDA|HIP|GPU)[^\n]{0,40}out of memory`,
		`CUBLAS_STATUS_ALLOC_FAILED`,
		// vLLM
		`Free memory on device .* is less than`,
		`No available memory for the cache blocks`,
		`larger than the available KV cache memory`,
		// SGLang
		`Not enough memory\. .*mem-fraction-static`,
	}, "|"))

	// gpuProcessLine matches a process's ID, MiB and name. The last two may be a remark such as [N/A].
	gpuProcessLine = regexp.MustCompile(`(?m)^(\d+), ([^,\n]*), (.*)$`)
)

// awaitFreeMemory waits until no exiting process holds memory on the server's GPUs. It must follow
// clear, which cannot see such a process: the environment is the first thing that it gives up, and
// the GPU the last. A keeper needs no help, because it waits until each process has been reaped.
func (c *Child) awaitFreeMemory(ctx context.Context) {
	retry.PollFor(ctx, releasePatience, releaseInterval, func() bool {
		return !slices.ContainsFunc(c.gpuProcesses(ctx), func(p serverlog.GPUProcess) bool { return isExiting(p.PID) })
	})
}

// explainShortage follows a crash. It records whether that was a start which ran out of GPU memory,
// and which processes hold the memory.
func (c *Child) explainShortage(ctx context.Context) {
	c.mu.Lock()
	startFailed := c.startFailed && !c.state.adopted
	c.mu.Unlock()

	var shortage *serverlog.Shortage
	if _, recent := c.tail.read(); startFailed && outOfGPUMemory.MatchString(recent) {
		shortage = &serverlog.Shortage{Processes: c.gpuProcesses(ctx)}
	}
	c.history.SetShortage(shortage)
}

// gpuProcesses returns the processes that hold memory on the server's GPUs, as far as nvidia-smi
// shows them.
func (c *Child) gpuProcesses(ctx context.Context) []serverlog.GPUProcess {
	gpus := gpusOf(c.cfg.Command, os.Environ())
	if len(gpus) == 0 || ctx.Err() != nil || c.cfg.Check.Failure() != "" { // with a broken driver, each query may hang
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	output, _ := runBounded(ctx, []string{ // a failure lists no process
		NvidiaSMI, "--query-compute-apps=pid,used_memory,process_name", "--format=csv,noheader,nounits",
		"-i", strings.Join(gpus, ","),
	})
	return parseGPUProcesses(output)
}

// parseGPUProcesses reads the output of that query. A process has a line for each of its GPUs.
func parseGPUProcesses(output string) (processes []serverlog.GPUProcess) {
	indexOf := map[int]int{}
	for _, match := range gpuProcessLine.FindAllStringSubmatch(output, -1) {
		pid, _ := strconv.Atoi(match[1])
		mib, _ := strconv.Atoi(match[2]) // a remark counts as 0
		if i, seen := indexOf[pid]; seen {
			processes[i].MiB += mib
			continue
		}
		indexOf[pid] = len(processes)
		processes = append(processes, serverlog.GPUProcess{PID: pid, Name: programName(match[3]), MiB: mib})
	}
	return processes
}

// programName returns a process's name without its directory, and without the arguments that some
// programs put there, which may be secret.
func programName(name string) string {
	program, _, _ := strings.Cut(name, " ")
	if program == "" || strings.HasPrefix(program, "[") {
		return ""
	}
	return input.Clean(path.Base(program), maxProcessName)
}
