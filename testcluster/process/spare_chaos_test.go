// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/signals"
)

var (
	spareChaos = flag.Duration("spare-chaos", 0, "how long TestSpareChaos injects faults; 0: it is skipped")
	spareSeed  = flag.Uint64("spare-seed", 0, "its seed; 0: a random one")
)

// spareScript runs a server that needs its GPU alone. The GPU is a lock that has nothing to do with
// hanode's, and that a worker process holds too. A server that finds it taken records that. One
// that can sleep only looks at it.
const spareScript = `gpu=$1/$CUDA_VISIBLE_DEVICES.gpu; shift
if [ -n "$CUDA_VISIBLE_DEVICES" ]; then
	exec 9>>"$gpu"
	flock -n 9 || echo "$* started on a GPU that was in use" >>"$gpu"
	if [ "$0" != sh ]; then exec 9>&-; else setsid sleep 3600 10<&- 11<&- & fi
fi
exec "$@"`

// TestSpareChaos breaks the hosts, the spares' nodes and the quorum at random. a and b are cold,
// and c sleeps.
func TestSpareChaos(t *testing.T) {
	if *spareChaos == 0 {
		t.Skip("it takes minutes: use make chaos-spares")
	}
	seed := *spareSeed
	if seed == 0 {
		seed = rand.Uint64N(1e6)
	}
	t.Logf("seed %d", seed)
	dice, sleeper := rand.New(rand.NewPCG(seed, 0)), ""
	f := startSpareFleet(t, func(f *spareFleet, model, host string) string {
		placement := func(name string) (text, api string) {
			at := addresses(t, 2)
			return fmt.Sprintf("{target: 'http://%s', env: {VLLM_SERVER_DEV_MODE: '1'}, command: "+
				"[bash, -c, %q, %s, %q, %q, -http, %[1]q, -control, %[6]q, -models, %s, "+
				"-options, enable-sleep-mode, -load-time, 1s, -tokens-per-second, '20']}",
				at[0], spareScript, name,
				f.data, enginePath, at[1], model), at[0]
		}
		regular, _ := placement("sh")
		spare, api := placement(map[bool]string{true: "--enable-sleep-mode", false: "sh"}[model == "c"])
		sleeper = api
		return fmt.Sprintf("preset: vllm, verbatim: true, per_host: {%s: %s, %s: %s}", host, regular, f.at[3], spare)
	})
	if _, spares := f.spares(); !spares["c"].GetAsleep() || spares["a"].GetAsleep() {
		t.Fatalf("only c should sleep: %v", spares)
	}
	gpu := filepath.Join(f.data, f.gpu+".gpu")
	ctx, cancel := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() { watchSleeper(ctx, t, sleeper, f.gpu) })

	rounds := 0
	for end := time.Now().Add(*spareChaos); time.Now().Before(end) && !t.Failed(); rounds++ {
		order := dice.Perm(3)
		first, second := spareModels[order[0]], spareModels[order[1]]
		fault := spareFaults[(int(seed)+rounds)%len(spareFaults)]
		t.Logf("%s loses its host, and %s", first, fault.what)
		l := f.stream(first, 2, 40)
		l.await(t, 1)
		kill(t, f.processes(order[0])...)
		if dice.IntN(2) == 0 && !fault.needsServing {
			f.pass(time.Duration(dice.Int64N(int64(4 * time.Second)))) // at any point of its start
		} else {
			f.awaitSpare(first, "serving")
			l.await(t, 1)
		}
		// The second model loses its node but not its vote, and takes the GPU as soon as it is
		// free.
		rival := f.processes(order[1])[1]
		if fault.contested {
			kill(t, rival)
			f.pass(3 * time.Second) // until it wants the GPU
		}
		fault.inject(f, f.spareNode(first), l, order)
		f.startHost(3)
		if fault.contested {
			f.startHost(order[0])
			f.awaitSpare(second, "serving")
		}
		l.await(t, 2)
		for host := range f.at {
			f.startHost(host)
		}
		f.awaitCalm()
		if fault.harmless {
			l.finish(t)
		}
		l.stop()
		if fault.reloads { // the process that the test knows is now only the node's parent
			send(t, f.nodes[f.spareNode(first)], syscall.SIGTERM)
			ended(t, f.nodes[f.spareNode(first)])
			f.startHost(3)
			f.awaitCalm()
		}
		if overlaps, _ := os.ReadFile(gpu); len(overlaps) > 0 {
			t.Errorf("two servers were awake on the GPU: %s", overlaps)
		}
	}
	t.Logf("%d rounds", rounds)
}

type spareFault struct {
	what string
	// harmless faults may fail no request. contested ones meet another model that wants the GPU.
	harmless, contested, needsServing, reloads bool
	// inject gets the name of the spare's node, the load on its model, and the hosts, of which the
	// first is lost.
	inject func(f *spareFleet, node string, l *streamLoad, hosts []int)
}

var spareFaults = []spareFault{
	{
		what:      "its spare's node is killed",
		contested: true,
		inject: func(f *spareFleet, node string, _ *streamLoad, _ []int) {
			kill(f.t, f.nodes[node])
			f.pass(5 * time.Second) // in which the other one starts
		},
	},
	{
		what:         "its spare's node is killed with the keeper",
		contested:    true,
		needsServing: true,
		inject: func(f *spareFleet, node string, _ *streamLoad, _ []int) {
			for _, pid := range childrenOf(f.nodes[node].Pid()) {
				_ = syscall.Kill(pid, syscall.SIGSTOP) // so that it cannot clean up
				signals.AwaitStop(f.t, pid)
				defer func() { _ = syscall.Kill(pid, syscall.SIGKILL) }()
			}
			kill(f.t, f.nodes[node])
		},
	},
	{what: "its spare's node hangs", contested: true, inject: func(f *spareFleet, node string, _ *streamLoad, _ []int) {
		send(f.t, f.nodes[node], syscall.SIGSTOP)
		f.pass(8 * time.Second)
		send(f.t, f.nodes[node], syscall.SIGCONT)
	}},
	{
		what:         "its spare's server crashes",
		harmless:     true,
		needsServing: true,
		inject: func(f *spareFleet, node string, _ *streamLoad, _ []int) {
			for _, keeper := range childrenOf(f.nodes[node].Pid()) {
				for _, pid := range childrenOf(keeper) {
					_ = syscall.Kill(pid, syscall.SIGKILL)
				}
			}
		},
	},
	{
		what:         "the quorum is lost",
		harmless:     true,
		needsServing: true,
		inject: func(f *spareFleet, _ string, l *streamLoad, hosts []int) {
			kill(f.t, f.processes(hosts[2])[0])
			l.await(f.t, 10)
		},
	},
	{what: "the spares' host reboots", inject: func(f *spareFleet, _ string, _ *streamLoad, _ []int) {
		kill(f.t, f.processes(3)...)
	}},
	{
		what:         "its spare is reloaded",
		harmless:     true,
		reloads:      true,
		contested:    true,
		needsServing: true,
		inject: func(f *spareFleet, node string, l *streamLoad, _ []int) {
			if r := runProgram(f.t, nil, hanodePath, "reload", fmt.Sprint(f.nodes[node].Pid())); r.code != 0 {
				f.t.Error(r)
			}
			l.await(f.t, 4)
		},
	},
}

func (f *spareFleet) spareNode(model string) string {
	names := f.names(3)
	return names[slices.IndexFunc(names, func(name string) bool {
		return strings.HasPrefix(filepath.Base(name), model+"-spare")
	})]
}

func childrenOf(parent int) (pids []int) {
	all, _ := procfs.AllProcs()
	for _, p := range all {
		if s, err := p.Stat(); err == nil && s.PPID == parent {
			pids = append(pids, p.PID)
		}
	}
	return pids
}

// watchSleeper fails the test if the server at api is awake both before and after a cold spare is
// seen on the GPU.
func watchSleeper(ctx context.Context, t *testing.T, api, gpu string) {
	client := &http.Client{Timeout: time.Second}
	defer client.CloseIdleConnections()
	awake := func() bool {
		res, err := client.Get("http://" + api + "/is_sleeping") //nolint:noctx // the client has a timeout
		if err != nil {
			return false
		}
		defer res.Body.Close()
		return strings.Contains(readAll(res.Body), "false")
	}
	for retry.Sleep(ctx, 50*time.Millisecond) == nil {
		if !awake() {
			continue
		}
		others := slices.DeleteFunc(marked("CUDA_VISIBLE_DEVICES="+gpu), func(line string) bool {
			return strings.Contains(line, "hanode") || strings.Contains(line, api)
		})
		if len(others) > 0 && awake() {
			t.Errorf("the sleeping spare is awake beside %q", others)
			return
		}
	}
}
