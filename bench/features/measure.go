// SPDX-License-Identifier: Apache-2.0

package features

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/hastate/hastate/bench/system"
)

// The interfaces.
const (
	viaGo        = "Go"
	viaPython    = "Python"
	viaHTTP      = "HTTP"
	viaHactl     = "hactl"
	viaDashboard = "dashboard"
)

// A repeated job runs maxRuns times, or until it has taken repeatFor.
const (
	maxRuns   = 9
	repeatFor = 700 * time.Millisecond
)

// Cost is what one run of a job takes.
type Cost struct {
	Wall time.Duration
	// CPU is the client's.
	CPU time.Duration
	// PeakMB is the client's memory, if that is a process of its own.
	PeakMB float64
}

// Result is the run with the median wall time.
type Result struct {
	Cost
	Feature   string
	Interface string
	Size      string
	// NodesCPU is the mean CPU time of all nodes and gates for one run, with their idle work.
	NodesCPU time.Duration
	// NodePeakMB is the memory of the largest of them.
	NodePeakMB float64
}

// A job uses a feature once, and checks the outcome.
type job func() (Cost, error)

// prepare runs a job that is not measured.
func (r *run) prepare(j job) {
	if r.err == nil {
		_, r.err = j()
	}
}

// once measures a job that cannot be repeated.
func (r *run) once(feature, via string, j job) { r.measure(feature, via, j, 1) }

// repeat measures a job several times, if it is quick.
func (r *run) repeat(feature, via string, j job) { r.measure(feature, via, j, maxRuns) }

func (r *run) measure(feature, via string, j job, runs int) {
	if r.err != nil {
		return
	}
	result, err := r.median(j, runs)
	if err != nil {
		r.err = fmt.Errorf("%s, through %s: %w", feature, via, err)
		return
	}
	if via == viaPython {
		result.NodesCPU = 0 // it would cover the interpreter's start, and all runs within it
	}
	result.Feature = feature
	result.Interface = via
	result.Size = r.size.Name
	r.results = append(r.results, result)
	printResult(r.Progress, result)
}

func (r *run) median(j job, runs int) (Result, error) {
	nodes := r.nodes
	for _, pid := range nodes {
		if err := system.ResetPeak(pid); err != nil {
			return Result{}, err
		}
	}
	before, _, err := usageOf(nodes)
	if err != nil {
		return Result{}, err
	}

	var costs []Cost
	for began := time.Now(); len(costs) < runs && time.Since(began) < repeatFor; {
		cost, err := j()
		if err != nil {
			return Result{}, err
		}
		costs = append(costs, cost)
	}
	slices.SortFunc(costs, func(a, b Cost) int { return cmp.Compare(a.Wall, b.Wall) })

	after, peak, err := usageOf(nodes)
	return Result{
		Cost:       costs[(len(costs)-1)/2],
		NodesCPU:   (after - before) / time.Duration(len(costs)),
		NodePeakMB: peak,
	}, err
}

// usageOf returns the CPU time of some processes together, and the highest of their peaks.
func usageOf(pids []int) (cpu time.Duration, peakMB float64, err error) {
	for _, pid := range pids {
		used, cpuErr := system.CPUOf(pid)
		peak, peakErr := system.PeakMB(pid)
		cpu += used
		peakMB = max(peakMB, peak)
		err = errors.Join(err, cpuErr, peakErr)
	}
	return cpu, peakMB, err
}

// inProcess makes a job of a function.
func inProcess(work func() error) job {
	return func() (Cost, error) {
		cpu := ownCPU()
		began := time.Now()
		err := work()
		return Cost{Wall: time.Since(began), CPU: ownCPU() - cpu}, err
	}
}

func ownCPU() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for bad arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// outputFile gets the output of the last program.
const outputFile = "output"

// program makes a job of a process, from its start to its end. Its output must have want.
func (r *run) program(want, path string, args ...string) job {
	return func() (cost Cost, err error) {
		out, err := os.Create(r.path(outputFile))
		if err != nil {
			return cost, err
		}
		defer func() { err = errors.Join(err, out.Close()) }()
		var stderr bytes.Buffer
		cmd := exec.CommandContext(r.ctx, path, args...)
		cmd.Env = append(os.Environ(), r.contextVariable())
		cmd.Stdout = out
		cmd.Stderr = &stderr

		began := time.Now()
		if err := cmd.Start(); err != nil {
			return cost, err
		}
		peak := make(chan float64)
		go func() { peak <- system.FollowPeakMB(cmd.Process.Pid) }()
		err = cmd.Wait()
		cost.Wall = time.Since(began)
		cost.PeakMB = <-peak
		if err != nil {
			return cost, fmt.Errorf("%w: %s", err, &stderr)
		}
		cost.CPU = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()

		text, err := os.ReadFile(out.Name())
		return cost, cmp.Or(err, expectText(text, want))
	}
}

// hactl makes a job of a command. It names the fleet's context, so that no variable selects another.
func (r *run) hactl(want string, args ...string) job {
	return r.program(want, filepath.Join(r.Bin, "hactl"), append([]string{"--context", fleetDir}, args...)...)
}

// python makes a job of a function in jobs.py. That reports its own times, which leave out the start
// of the interpreter and the connection.
func (r *run) python(function string) job {
	return func() (Cost, error) {
		size, err := json.Marshal(r.size)
		if err != nil {
			return Cost{}, err
		}
		cost, err := r.program("Wall", r.Python, r.path("jobs.py"), function, string(size))()
		if err != nil {
			return cost, err
		}
		report, err := os.ReadFile(r.path(outputFile))
		if err != nil {
			return cost, err
		}
		err = json.Unmarshal(report, &cost)
		return cost, err
	}
}

func expectText(text []byte, want string) error {
	if !bytes.Contains(text, []byte(want)) {
		return fmt.Errorf("the output lacks %q: %.500s", want, text)
	}
	return nil
}

func expectCount(got, want int) error {
	if got != want {
		return fmt.Errorf("got %d, want %d", got, want)
	}
	return nil
}
