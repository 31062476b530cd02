// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/gguf"
	"github.com/hastate/hastate/internal/testutil/signals"
)

var (
	workloadsEnv = flag.String("workloads-env", "",
		"Python environment of testcluster/workloads, for TestWorkloads; empty: it is skipped")
	whisperServerPath = flag.String("whisper-server", "",
		"program whisper-server of whisper.cpp, for TestWorkloads; empty: only TestWorkloadsSample runs")
	speechDir = flag.String("speech", "", "directory with model.bin and speech.wav for -whisper-server")
)

// workersPerWorkload is WORKERS in load.py.
const workersPerWorkload = 2

// workloadModel is a model of the mixed fleet.
type workloadModel struct {
	name string
	// keys are its keys in fleet.yaml.
	keys object
	// word is on the command line of its servers, and of no others.
	word string
	// workloads are the methods in load.py that call it.
	workloads []string
}

// workloadResult is a line that load.py writes.
type workloadResult struct {
	Workload string
	Worker   int
	Seconds  float64
	Error    string
}

// mixedFleet is a fleet of different servers under load.
type mixedFleet struct {
	*upFleet
	t      *testing.T
	models []workloadModel
	load   *proc.Process
	// resultFile is where load writes its results.
	resultFile string
}

// TestWorkloads runs llama.cpp, whisper.cpp, FastAPI and MLServer in one fleet, and calls them with
// stock clients that do not retry. Whatever is lost, each request must get its own model's answer.
func TestWorkloads(t *testing.T) {
	if *whisperServerPath == "" {
		t.Skip("it needs whisper.cpp: use make test-workloads")
	}
	f := startMixedFleet(t, append(workloadModels(t), speechModel()))

	for _, model := range f.models {
		f.scene("switchover of "+model.name, func() { f.switchOver(model) })
	}
	for _, model := range f.models {
		for i, host := range f.hosts {
			f.scene(fmt.Sprintf("%s killed on host %d", model.name, i+1), func() { f.killServer(host, model) })
			f.awaitServing(host, model)
		}
	}
	for i, host := range f.hosts {
		var resume func()
		f.scene(fmt.Sprintf("host %d hangs", i+1), func() {
			resume = f.hang(host)
			f.awaitPrimaries(f.hosts[1-i])
		})
		resume()
		f.awaitServing(host, f.models...)
	}

	f.finish()
	for _, model := range f.models {
		if _, interrupted := f.attempts(model, f.hosts...); interrupted == 0 {
			t.Errorf("no fault has interrupted a request to %s", model.name)
		}
	}
}

// TestWorkloadsSample is the part of TestWorkloads that fits into CI.
func TestWorkloadsSample(t *testing.T) {
	f := startMixedFleet(t, workloadModels(t))
	f.scene("one server of each model killed", func() {
		for i, model := range f.models {
			f.killServer(f.hosts[i%len(f.hosts)], model)
		}
	})
	f.finish()
}

// workloadModels returns the models that need no download.
func workloadModels(t *testing.T) []workloadModel {
	if *workloadsEnv == "" || *llamaServerPath == "" {
		t.Skip("it needs llama.cpp, FastAPI and MLServer: use make test-workloads")
	}
	sources, err := filepath.Abs("../workloads")
	if err != nil {
		t.Fatal(err)
	}
	programs := *workloadsEnv + "/bin/"
	llama := func(file string, weights []byte, flags ...string) object {
		path := filepath.Join(t.TempDir(), file)
		if err := os.WriteFile(path, weights, 0o600); err != nil {
			t.Fatal(err)
		}
		command := []string{*llamaServerPath, "--model", path, "--metrics", "--offline", "--threads", "1"}
		return object{"preset": "llamacpp", "command": append(command, flags...)}
	}
	return []workloadModel{
		{"chat", llama("chat.gguf", gguf.Scripted()), "chat.gguf", []string{"chat"}},
		{"embed", llama("embed.gguf", gguf.Encoder(1), "--embedding"), "embed.gguf", []string{"embed"}},
		{"churn", object{
			"command":   []string{programs + "uvicorn", "churn:app", "--app-dir", sources, "--port", "{port}"},
			"stateless": []string{"/predict"},
		}, "churn:app", []string{"churn"}},
		{"fraud", object{
			"preset":  "mlserver",
			"command": []string{programs + "mlserver", "start", sources + "/fraud"},
			"env":     object{"MLSERVER_HTTP_PORT": "{port}", "MLSERVER_METRICS_DIR": t.TempDir() + "/{port}"},
		}, "mlserver start", []string{"fraud_http", "fraud_grpc"}},
	}
}

func speechModel() workloadModel {
	const path = "/v1/audio/transcriptions"
	return workloadModel{"speech", object{
		"preset": "http",
		// A short audio context keeps a request to about a second on one core.
		"command": []string{
			*whisperServerPath, "--model", *speechDir + "/model.bin", "--port", "{port}", "--inference-path", path,
			"--threads", "1", "--audio-ctx", "256", "--no-fallback", "--no-flash-attn",
		},
		"stateless": []string{path},
		"canary":    object{"path": path},
	}, "whisper-server", []string{"speech"}}
}

// startMixedFleet starts the models on two hosts, and returns once each server is under load.
func startMixedFleet(t *testing.T, models []workloadModel) *mixedFleet {
	t.Setenv("PYTHONPYCACHEPREFIX", filepath.Join(*workloadsEnv, "pycache"))
	keys := map[string]object{}
	var workloads []string
	for _, model := range models {
		keys[model.name] = model.keys
		workloads = append(workloads, model.workloads...)
	}
	f := &mixedFleet{
		upFleet:    startUpModels(t, object{"access_log": true}, keys, nil),
		t:          t,
		models:     models,
		resultFile: filepath.Join(t.TempDir(), "results"),
	}
	f.awaitReady(t)

	f.load = start(t, proc.Spec{
		Name: "load.py",
		Path: *workloadsEnv + "/bin/python",
		Args: append([]string{"../workloads/load.py", f.url, f.key, *speechDir + "/speech.wav", f.resultFile},
			workloads...),
	})
	for _, host := range f.hosts {
		f.awaitServing(host, models...)
	}
	t.Log(f.status(t))
	return f
}

// results returns the requests that have ended, and fails the test if one of them has failed.
func (f *mixedFleet) results() []workloadResult {
	f.t.Helper()
	text, err := os.ReadFile(f.resultFile)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		f.t.Fatal(err)
	}
	complete := text[:bytes.LastIndexByte(text, '\n')+1]

	var results []workloadResult
	for line := range bytes.Lines(complete) {
		var result workloadResult
		if err := json.Unmarshal(line, &result); err != nil {
			f.t.Fatal(err)
		}
		if result.Error != "" {
			f.t.Fatalf("a request of %s failed after %.1f s: %s", result.Workload, result.Seconds, result.Error)
		}
		results = append(results, result)
	}
	return results
}

// awaitUnderLoad is await for a fleet whose clients must keep running, without a failure.
func (f *mixedFleet) awaitUnderLoad(what string, check func([]workloadResult) error) {
	f.t.Helper()
	pace := time.NewTicker(250 * time.Millisecond) // each check reads whole logs
	defer pace.Stop()
	f.await(f.t, what, func() error {
		<-pace.C
		if !f.load.Running() {
			f.t.Fatalf("the clients have exited:\n%s", f.load.Tail())
		}
		return check(f.results())
	})
}

// scene causes a fault, and waits until each worker has finished the request that it had then, and
// one more.
func (f *mixedFleet) scene(name string, fault func()) {
	f.t.Helper()
	began := len(f.results())
	fault()
	caused := len(f.results())

	f.awaitUnderLoad("answers after: "+name, func(results []workloadResult) error {
		finished := map[workloadResult]int{}
		for _, result := range results[caused:] {
			finished[workloadResult{Workload: result.Workload, Worker: result.Worker}]++
		}
		for _, model := range f.models {
			for _, workload := range model.workloads {
				for worker := range workersPerWorkload {
					if finished[workloadResult{Workload: workload, Worker: worker}] < 2 {
						return fmt.Errorf("worker %d of %s waits", worker, workload)
					}
				}
			}
		}
		return nil
	})

	results := f.results()[began:]
	longest := longestOf(results)
	f.t.Logf("%s: %d requests; the longest took %.1f s (%s)", name, len(results), longest.Seconds, longest.Workload)
}

func longestOf(results []workloadResult) (longest workloadResult) {
	for _, result := range results {
		if result.Seconds > longest.Seconds {
			longest = result
		}
	}
	return longest
}

// forwardedRequest matches the access log's line for a request from the application gate.
var forwardedRequest = regexp.MustCompile(`msg=request .* method=POST .* code=(\d+) .* broken=(\w+) .* from_gate=true`)

// attempts counts the requests that the model's servers on the hosts have answered, and the others.
func (f *mixedFleet) attempts(model workloadModel, hosts ...string) (answered, interrupted int) {
	f.t.Helper()
	for _, host := range hosts {
		log, err := os.ReadFile(filepath.Join(f.dir, "logs", host+"-"+model.name+"-1.log"))
		if err != nil {
			f.t.Fatal(err)
		}
		for _, match := range forwardedRequest.FindAllSubmatch(log, -1) {
			if string(match[1]) == "200" && string(match[2]) == "false" {
				answered++
			} else {
				interrupted++
			}
		}
	}
	return answered, interrupted
}

// awaitServing waits until the models' servers on a host answer new requests.
func (f *mixedFleet) awaitServing(host string, models ...workloadModel) {
	f.t.Helper()
	want := map[string]int{}
	for _, model := range models {
		answered, _ := f.attempts(model, host)
		want[model.name] = answered + len(model.workloads)*workersPerWorkload + 1 // more than may be in flight
	}
	for _, model := range models {
		f.awaitUnderLoad("answers from "+model.name+" on "+host, func([]workloadResult) error {
			if answered, _ := f.attempts(model, host); answered < want[model.name] {
				return fmt.Errorf("it has given %d of %d", answered, want[model.name])
			}
			return nil
		})
	}
}

// awaitPrimaries waits until each model has its primary on a host.
func (f *mixedFleet) awaitPrimaries(host string) {
	f.t.Helper()
	f.awaitUnderLoad("the primaries on "+host, func([]workloadResult) error {
		status := f.status(f.t)
		for _, model := range f.models {
			if !strings.Contains(status, "primary "+host+"-"+model.name) {
				return errors.New(status)
			}
		}
		return nil
	})
}

func (f *mixedFleet) switchOver(model workloadModel) {
	f.t.Helper()
	if result := runProgram(f.t, f.env, hactlPath, "switchover", model.name); result.code != 0 {
		f.t.Fatal(result)
	}
}

// killServer kills a server while it has requests. It stops the server first, for a few rounds of
// the other models' workers, because an embedding takes only milliseconds.
func (f *mixedFleet) killServer(host string, model workloadModel) {
	f.t.Helper()
	pid := serverPid(f.t, host, model.word)
	signals.Send(f.t, pid, syscall.SIGSTOP)

	const rounds = 3
	want := len(f.results()) + rounds*workersPerWorkload*len(f.models)
	f.awaitUnderLoad("answers from the other models", func(results []workloadResult) error {
		if len(results) < want {
			return fmt.Errorf("there are %d of %d", len(results), want)
		}
		return nil
	})
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		f.t.Fatal(err)
	}
}

// hang stops a host's nodes and servers, whose connections stay open, until resume is called.
func (f *mixedFleet) hang(host string) (resume func()) {
	f.t.Helper()
	nodes := slices.DeleteFunc(marked(f.env[0]), func(line string) bool {
		return !strings.Contains(line, filepath.Join(f.dir, host)+"/")
	})
	if len(nodes) <= len(f.models) {
		f.t.Fatalf("want a node for the host and for each model, have %q", nodes)
	}
	processes := append(nodes, marked(hostVariable+"="+host)...)

	signal := func(sig syscall.Signal) {
		for _, line := range processes {
			id, _, _ := strings.Cut(line, " ")
			pid, err := strconv.Atoi(id)
			if err == nil {
				err = syscall.Kill(pid, sig)
			}
			if err != nil {
				f.t.Errorf("%v for %s: %v", sig, line, err)
			}
		}
	}
	signal(syscall.SIGSTOP)
	resume = sync.OnceFunc(func() { signal(syscall.SIGCONT) })
	f.t.Cleanup(resume)
	return resume
}

// finish lets the clients end their requests, and logs a table of them.
func (f *mixedFleet) finish() {
	f.t.Helper()
	send(f.t, f.load, syscall.SIGTERM)
	if code := ended(f.t, f.load); code != 0 {
		f.t.Fatalf("the clients exited with %d:\n%s", code, f.load.Tail())
	}
	results := f.results()

	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "workload\trequests\tlongest\tinterrupted attempts at its model")
	for _, model := range f.models {
		_, interrupted := f.attempts(model, f.hosts...)
		for _, workload := range model.workloads {
			isOther := func(result workloadResult) bool { return result.Workload != workload }
			own := slices.DeleteFunc(slices.Clone(results), isOther)
			fmt.Fprintf(w, "%s\t%d\t%.1f s\t%d\n", workload, len(own), longestOf(own).Seconds, interrupted)
		}
	}
	_ = w.Flush() // it is in memory
	f.t.Logf("none of %d requests failed:\n%s", len(results), &table)
}
