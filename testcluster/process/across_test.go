// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/memdir"
	"github.com/hastate/hastate/internal/testutil/signals"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fakeVLLM returns a program named vllm that imitates its ranks.
func fakeVLLM(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "vllm")
	if err := os.Symlink(filepath.Join(filepath.Dir(enginePath), "fakerank"), path); err != nil {
		t.Fatal(err)
	}
	return path
}

// rankFleet has one imitated server across the first two of three hosts. The index of a host is its
// rank.
type rankFleet struct {
	localFleet
	t       *testing.T
	weights string
	voters  []*proc.Process
	nodes   [2]*proc.Process
	data    [2]string
}

// newRankFleet starts the hosts' own nodes, and not yet those of the ranks.
func newRankFleet(t *testing.T) *rankFleet {
	at := newAddresses()
	f := &rankFleet{t: t, weights: t.TempDir(), data: [2]string{memdir.New(t), memdir.New(t)}}
	f.localFleet = initFleetFile(t, hactlPath, at, fmt.Sprintf(`hosts: [%s, %s]
witness: %s
profile: wan
models:
  big:
    preset: vllm
    command: %s serve %s --port %s
    trusted_network: true
    across: [[%[1]s, %[2]s]]
    env: {SETTING: first, OLD: "1"}
    node: {child: {crashes: 100}}
    per_host: {%[2]s: {command: %[4]s serve %[5]s}}
`, at[0], at[1], at[2], fakeVLLM(t), f.weights, strings.Split(addresses(t, 1)[0], ":")[1]))
	for _, host := range at {
		f.voters = append(f.voters, f.run(filepath.Join(f.dir, host), memdir.New(t)))
	}
	return f
}

func startRankFleet(t *testing.T) *rankFleet {
	f := newRankFleet(t)
	f.startNode(0)
	f.startNode(1)
	f.awaitServing()
	return f
}

func (f *rankFleet) run(dir, data string) *proc.Process {
	args := []string{"run", "--config", filepath.Join(dir, "hanode.yaml"), "--data-dir", data}
	return start(f.t, proc.Spec{Name: strings.TrimPrefix(dir, f.dir), Path: hanodePath, Args: args})
}

func (f *rankFleet) startNode(rank int) {
	f.nodes[rank] = f.run(filepath.Join(f.dir, f.at[rank], []string{"big-1", "big-rank1"}[rank]), f.data[rank])
}

func (f *rankFleet) reload(rank int) {
	f.t.Helper()
	if r := runProgram(f.t, nil, hanodePath, "reload", strconv.Itoa(f.nodes[rank].Pid())); r.code != 0 {
		f.t.Fatal(r)
	}
}

// edit changes fleet.yaml, and writes the hosts' files again.
func (f *rankFleet) edit(oldAndNew ...string) {
	text := strings.NewReplacer(oldAndNew...).Replace(contentOf(f.t, f.dir, "fleet.yaml"))
	if err := os.WriteFile(filepath.Join(f.dir, "fleet.yaml"), []byte(text), 0o600); err != nil {
		f.t.Fatal(err)
	}
	if r := runProgram(
		f.t,
		[]string{"XDG_CONFIG_HOME=" + f.t.TempDir()},
		hactlPath,
		"init",
		"--dir",
		f.dir,
	); r.code != 0 {
		f.t.Fatal(r)
	}
}

// setFile creates or removes a file that steers the ranks.
func (f *rankFleet) setFile(name string, present bool) {
	err := os.RemoveAll(filepath.Join(f.weights, name))
	if present {
		err = os.WriteFile(filepath.Join(f.weights, name), nil, 0o600)
	}
	if err != nil {
		f.t.Fatal(err)
	}
}

// pids returns the process of each rank, or 0.
func (f *rankFleet) pids() (pids [2]int) {
	for rank := range pids {
		for _, line := range marked("VLLM_HOST_IP=" + f.at[rank]) {
			if id, command, _ := strings.Cut(line, " "); !strings.Contains(command, "hanode") {
				pids[rank], _ = strconv.Atoi(id)
			}
		}
	}
	return pids
}

// awaitNewRanks waits until each rank runs in another process than before.
func (f *rankFleet) awaitNewRanks(before [2]int) (now [2]int) {
	f.t.Helper()
	eventually(f.t, "new ranks", func() error {
		now = f.pids()
		if slices.Contains(now[:], 0) || now[0] == before[0] || now[1] == before[1] {
			return fmt.Errorf("the ranks were %v, and are %v", before, now)
		}
		return nil
	})
	return now
}

func (f *rankFleet) hactl(args ...string) string {
	return runProgram(f.t, nil, hactlPath, append([]string{
		"--endpoints", f.at[2] + ":7001", "--tls-ca", filepath.Join(f.dir, "ca.pem"),
		"--tls-cert", filepath.Join(f.dir, "admin.pem"), "--tls-key", filepath.Join(f.dir, "admin.key"),
	}, args...)...).stdout
}

func (f *rankFleet) awaitStatus(want ...string) {
	f.t.Helper()
	eventually(f.t, "the status", func() error {
		text := f.hactl("status", "-o", "wide") + f.hactl("history", "big", "-o", "wide")
		flat := strings.Join(strings.Fields(text), " ")
		if slices.ContainsFunc(want, func(part string) bool { return !strings.Contains(flat, part) }) {
			return fmt.Errorf("want %q in\n%s", want, text)
		}
		return nil
	})
}

func (f *rankFleet) awaitServing() {
	f.t.Helper()
	eventuallyWithin(f.t, 2*patience, "a response", func() error {
		res, err := f.send(f.t, http.MethodPost, "https://"+f.at[2]+":8443/v1/completions",
			`{"model": "big", "prompt": "Once", "max_tokens": 5}`)
		if err != nil {
			return err
		}
		return res.Body.Close()
	})
}

// expectRestarts checks how often the head's node has restarted the server.
func (f *rankFleet) expectRestarts(want uint32) {
	f.t.Helper()
	eventually(f.t, "the count of restarts", func() error {
		status := &pb.StatusResponse{}
		err := protojson.UnmarshalOptions{
			DiscardUnknown: true,
		}.Unmarshal(
			[]byte(f.hactl("status", "-o", "json")),
			status,
		)
		if all := status.GetUptimes(); len(all) != 1 || all[0].GetRestarts() != want {
			return errors.Join(err, fmt.Errorf("want one server with %d restarts: %v", want, all))
		}
		return nil
	})
}

// expectSameRanks checks that the ranks stay as they are for some rounds of the head's orders.
func (f *rankFleet) expectSameRanks(want [2]int, length time.Duration) {
	f.t.Helper()
	if retry.PollFor(f.t.Context(), length, 50*time.Millisecond, func() bool { return f.pids() != want }) {
		f.t.Fatalf("the ranks are %v, want %v", f.pids(), want)
	}
}

// The workers are started again after any crash, unlike in gpustack#4538.
func TestAcross_RanksRestartTogether(t *testing.T) {
	t.Parallel()
	f := startRankFleet(t)
	f.awaitStatus(f.at[0]+"+"+f.at[1], "is down if any of its hosts is lost")
	for round, rank := range []int{1, 0} {
		before := f.pids()
		signals.Send(t, before[rank], syscall.SIGKILL)
		f.awaitNewRanks(before)
		f.awaitServing()
		f.expectRestarts(uint32(round + 1))
		f.awaitStatus([]string{"rank 0: killed by signal 9", "rank 1 on " + f.at[1] +
			": killed by signal 9 (killed)"}[rank], "last lines of")
	}

	// It needs no quorum.
	kill(t, f.voters...)
	before := f.pids()
	signals.Send(t, before[1], syscall.SIGKILL)
	f.awaitNewRanks(before)
}

// The other ranks do not wait forever, unlike in sglang#20287.
func TestAcross_RankDiesWhileLoading(t *testing.T) {
	t.Parallel()
	f := newRankFleet(t)
	f.setFile("broken-1", true)
	f.startNode(0)
	f.startNode(1)
	f.awaitStatus("rank 1 on "+f.at[1]+": terminated with exit code 1", "CUDA out of memory on rank 1")
	f.setFile("broken-1", false)
	f.awaitServing()
}

// A worker that was replaced between two of the head's calls is noticed, unlike in lws#998.
func TestAcross_WorkerIsReplacedQuickly(t *testing.T) {
	t.Parallel()
	f := startRankFleet(t)
	before := f.pids()
	send(t, f.nodes[0], syscall.SIGSTOP)
	kill(t, f.nodes[1])
	f.startNode(1)
	eventually(t, "the worker's node", func() error {
		if !strings.Contains(f.nodes[1].Tail(), "is up") || f.pids()[1] == before[1] {
			return errors.New(f.nodes[1].Tail())
		}
		return nil
	})
	// It does not start a rank by itself.
	f.expectSameRanks([2]int{before[0], 0}, time.Second)
	send(t, f.nodes[0], syscall.SIGCONT)
	f.awaitNewRanks(before)
	f.awaitServing()
	f.expectRestarts(1)
}

// No head starts beside an old worker, whose exit could end it as in lws#804.
func TestAcross_OldWorkerEndsFirst(t *testing.T) {
	t.Parallel()
	f := startRankFleet(t)
	before := f.pids()
	send(t, f.nodes[1], syscall.SIGSTOP)
	signals.Send(t, before[0], syscall.SIGKILL)
	f.awaitStatus("waiting for rank 1 on " + f.at[1] + ": its node does not respond")
	f.expectSameRanks([2]int{0, before[1]}, time.Second)

	send(t, f.nodes[1], syscall.SIGCONT)
	after := f.awaitNewRanks(before)
	f.awaitServing()
	f.expectSameRanks(after, time.Second)
	f.expectRestarts(1)
}

// A worker that comes back does not join a head that is about to restart, unlike in dspark#38.
func TestAcross_WorkerWaitsForANewHead(t *testing.T) {
	t.Parallel()
	f := newRankFleet(t)
	f.startNode(1)
	f.expectSameRanks([2]int{}, time.Second)

	// The head still waits for its worker, and would accept a new one.
	f.setFile("hold", true)
	f.startNode(0)
	before := f.awaitNewRanks([2]int{})
	kill(t, f.nodes[1])
	f.startNode(1)
	eventually(t, "a new worker", func() error {
		now := f.pids()
		if now[1] == 0 || now[1] == before[1] {
			return fmt.Errorf("the ranks are %v", now)
		}
		if f.pids()[0] == before[0] {
			t.Fatal("a new worker runs beside the old head")
		}
		return nil
	})
	f.setFile("hold", false)
	f.awaitServing()

	// A head's node that returns ends the old worker.
	before = f.pids()
	kill(t, f.nodes[0])
	f.startNode(0)
	f.awaitNewRanks(before)
	f.awaitServing()
}

// A change restarts the server once, unlike in lws#291.
func TestAcross_ChangeRestartsOnce(t *testing.T) {
	t.Parallel()
	f := startRankFleet(t)
	before := f.pids()
	f.edit(`SETTING: first, OLD: "1"`, "SETTING: second", f.weights, f.weights+"/next")
	f.reload(1)
	f.expectSameRanks(before, time.Second)
	f.reload(0)
	after := f.awaitNewRanks(before)
	f.awaitServing()
	f.expectSameRanks(after, time.Second)
	f.expectRestarts(1)
	environ := "\x00" + contentOf(t, "/proc", strconv.Itoa(after[1])+"/environ")
	if !strings.Contains(environ, "\x00SETTING=second\x00") || strings.Contains(environ, "\x00OLD=") {
		t.Errorf("the worker has the variables %q", environ)
	}
}

func TestAcross_DoesNoHarm(t *testing.T) {
	t.Parallel()
	f := startRankFleet(t)
	before := f.pids()
	load := streamGate{client: f.client, url: "https://" + f.at[2] + ":8443", key: f.key}.stream(t, "big", 2, 50)
	send(t, f.nodes[1], syscall.SIGSTOP)
	f.expectSameRanks(before, 5*time.Second)
	load.await(t, 2)
	send(t, f.nodes[1], syscall.SIGCONT)
	for _, rank := range []int{1, 0, 1} {
		f.reload(rank)
		load.await(t, 2)
	}
	f.expectSameRanks(before, time.Second)
	load.finish(t)

	// The new processes still belong together.
	signals.Send(t, before[1], syscall.SIGKILL)
	f.awaitNewRanks(before)
}

func TestAcross_StopLeavesNoRank(t *testing.T) {
	t.Parallel()
	f := startRankFleet(t)
	for _, rank := range []int{1, 0} {
		f.awaitStatus("big serving " + f.at[0] + "-big-1")
		load := streamGate{client: f.client, url: "https://" + f.at[2] + ":8443", key: f.key}.stream(t, "big", 3, 50)
		load.await(t, 3)
		if err := f.nodes[rank].Stop(patience); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the end of all ranks", func() error {
			if now := f.pids(); now != [2]int{} {
				return fmt.Errorf("the ranks are %v", now)
			}
			return nil
		})
		if rank == 1 {
			f.awaitStatus("waiting for rank 1 on " + f.at[1])
			if history := f.hactl("history", "big"); strings.Contains(history, "crashed") ||
				!strings.Contains(history, "has to stop") {
				t.Errorf("want a stop, and no crash:\n%s", history)
			}
		}
		f.startNode(rank)
		f.awaitServing()
		load.stop()
		f.awaitStatus("big serving " + f.at[0] + "-big-1")
		if history := f.hactl("history", "big"); strings.Contains(history, "server_failed") {
			t.Errorf("a planned stop counts as a failure:\n%s", history)
		}
	}
}

func TestAcross_StatusNamesALostWorker(t *testing.T) {
	t.Parallel()
	f := startRankFleet(t)
	kill(t, f.nodes[1])
	f.awaitStatus("the node of rank 1 on " + f.at[1] + " does not respond; ")
}

func TestAcross_RepairedWorkerEndsACrashLoop(t *testing.T) {
	t.Parallel()
	f := newRankFleet(t)
	f.edit("crashes: 100", "crashes: 1")
	f.setFile("broken-1", true)
	f.startNode(0)
	f.startNode(1)
	f.awaitStatus("crash loop")
	f.setFile("broken-1", false)
	if err := f.nodes[1].Stop(patience); err != nil {
		t.Fatal(err)
	}
	f.startNode(1)
	f.awaitServing()
}
