// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

var (
	acrossFaults = flag.Int("across-faults", 100, "how many random faults TestRanksOnHosts_Faults injects")
	acrossSeed   = flag.Uint64("across-seed", 1, "the seed of those faults")
)

// acrossFleet has two servers. To save time, it allows any number of crashes, and restarts a hung
// server early.
const acrossFleet = `hosts: [10.0.0.1, 10.0.0.2, 10.0.0.4, 10.0.0.5]
witness: 10.0.0.3
keys: {default: [client-key]}
models:
  big:
    preset: vllm
    command: /opt/vllm serve /srv/v1
    version: "m:v1"
    env: {SETTING: "0"}
    trusted_network: true
    across: [[10.0.0.1, 10.0.0.2], [10.0.0.4, 10.0.0.5]]
    stall: {prefill: 20s}
    node: {child: {crashes: 1000, window: 10s}}
`

// acrossSets are the hosts of those servers.
var acrossSets = [2][2]int{{1, 2}, {4, 5}}

// rankUnits are the units of a head and of a worker.
var rankUnits = [2]string{"hanode@big-1", "hanode@big-rank1"}

func startAcrossSite(t *testing.T) (*site, *fleetLoad) {
	s := newSite(t, *packageFile, []int{1, 2, witnessHost, 4, 5}, fakeVLLM(t)+":/opt/vllm")
	for _, host := range s.hosts {
		s.on(host, "for v in v1 v2 v3 broken-1; do mkdir /srv/$v; echo $v >/srv/$v/model.safetensors; done")
	}
	s.on(operatorHost, "mkdir prod; cat >prod/fleet.yaml <<'EOF'\n"+acrossFleet+"EOF")
	s.converge("")
	s.on(operatorHost,
		"sudo install -D -o hanode -m 600 -t /etc/hanode-gate prod/app-gate/*; sudo systemctl enable --now hanode-gate")
	s.awaitBothSets()

	load := s.newFleetLoad()
	pid := s.pid(operatorHost)
	client := &http.Client{Timeout: sdkTimeout, Transport: &http.Transport{
		DialContext: func(_ context.Context, _, address string) (net.Conn, error) {
			return inNetworkOf(pid, net.Dial, address)
		},
	}}
	t.Cleanup(client.CloseIdleConnections)
	for i, tokens := range []int{20, 20, 500, 500} {
		name := fmt.Sprintf("client %d with %d tokens", i, tokens)
		load.start(name, func(key string, n int64) error {
			body := fmt.Sprintf(`{"model": "big", "stream": true, "max_tokens": %d, `+
				`"messages": [{"role": "user", "content": "Story %d %d"}]}`, tokens, i, n)
			return wholeStream(t.Context(), client, key, body, tokens)
		})
		if tokens > 20 {
			delete(load.counts, name) // proceed does not wait for it
		}
	}
	load.proceed()
	return s, load
}

func (s *site) awaitBothSets() {
	s.t.Helper()
	s.await(operatorHost, "hactl status", "big: 2 of 2")
}

// rankPids returns the processes of the ranks on a host, each with its start time.
func (s *site) rankPids(host int) []string {
	return strings.Fields(s.on(host,
		`for p in $(pgrep -f '^/opt/vllm '); do cut -d' ' -f1,22 --output-delimiter=@ /proc/$p/stat 2>&- || :; done`))
}

// setPids returns the one process on each host of a set.
func (s *site) setPids(set [2]int) (pids [2]string) {
	s.t.Helper()
	for rank, host := range set {
		found := s.rankPids(host)
		if len(found) != 1 {
			s.t.Fatalf("host %d runs the ranks %q", host, found)
		}
		pids[rank] = found[0]
	}
	return pids
}

// awaitRestart waits until a set serves with new processes only.
func (s *site) awaitRestart(set [2]int, before [2]string) {
	s.t.Helper()
	eventuallyWithin(s.t, startTimeout, "new ranks", func() error {
		for rank, host := range set {
			if now := s.rankPids(host); len(now) != 1 || now[0] == before[rank] {
				return fmt.Errorf("host %d ran %s, and runs %q", host, before[rank], now)
			}
		}
		return nil
	})
	head := strconv.Itoa(set[0])
	s.await(
		set[0],
		"curl -s 'http://10.0.0."+head+":7102/readyz?instances=true' -o /dev/null -w '<%{http_code}>'",
		"<200>",
	)
	s.awaitBothSets()
}

// rankFault is something that happens to one rank.
type rankFault struct {
	name string
	// harmless is set if the server must keep running.
	harmless bool
	inject   func(s *site, host int, unit string)
}

func rankFaults() []rankFault {
	run := func(script string) func(*site, int, string) {
		return func(s *site, host int, unit string) {
			s.on(host, "unit="+unit+"; rank=$(pgrep -f '^/opt/vllm '); "+script)
		}
	}
	return []rankFault{
		{name: "kill the rank", inject: run("kill -KILL $rank")},
		{name: "terminate the rank", inject: run("kill -TERM $rank")},
		{name: "stop the rank", inject: run("kill -STOP $rank")},
		{name: "kill its keeper", inject: run("kill -KILL $(ps -o ppid= -p $rank)")},
		{name: "kill its unit", inject: run("systemctl kill -s KILL $unit")},
		{name: "restart its unit", inject: run("systemctl restart $unit")},
		{name: "reload its unit", harmless: true, inject: run("systemctl reload $unit")},
		{name: "pause its node", harmless: true, inject: run(
			"nodes=$(pgrep -f \"^[^ ]*hanode .*/${unit#*@}/\"); kill -STOP $nodes; sleep 3; kill -CONT $nodes")},
		{name: "fail its next start", inject: run(`touch /srv/v1/broken-{0,1}; since=$(date +%s); kill -KILL $rank
			until journalctl -q -u $unit --since @$since | grep -q 'out of memory'; do sleep 0.2; done
			rm /srv/v1/broken-?`)},
		{name: "cut its power", inject: func(s *site, host int, _ string) {
			s.powerOff(host)
			s.must(s.run("boot", strconv.Itoa(host)))
		}},
	}
}

func TestRanksOnHosts_Faults(t *testing.T) {
	s, load := startAcrossSite(t)
	random := rand.New(rand.NewPCG(*acrossSeed, 0))
	faults := rankFaults()
	took := map[string][]time.Duration{}
	for round := range *acrossFaults {
		fault := faults[random.IntN(len(faults))]
		which := random.IntN(2)
		rank := random.IntN(2)
		set, other := acrossSets[which], acrossSets[1-which]
		before, untouched := s.setPids(set), s.setPids(other)

		t.Logf("fault %d: host %d, rank %d: %s", round+1, set[rank], rank, fault.name)
		began := time.Now()
		fault.inject(s, set[rank], rankUnits[rank])
		if fault.harmless {
			s.awaitBothSets()
		} else {
			s.awaitRestart(set, before)
		}
		took[fault.name] = append(took[fault.name], time.Since(began).Round(100*time.Millisecond))
		load.proceed()
		if fault.harmless && s.setPids(set) != before || s.setPids(other) != untouched {
			t.Fatalf("a server that worked was restarted:\n%s", s.on(operatorHost, "hactl history big"))
		}
	}
	load.stop()
	for _, name := range slices.Sorted(maps.Keys(took)) {
		all := slices.Sorted(slices.Values(took[name]))
		t.Logf(
			"%s: %d times, whole again after %v (median), %v (longest)",
			name,
			len(all),
			all[len(all)/2],
			all[len(all)-1],
		)
	}
}

// expectStarts runs a change, which must start each rank of each set so many times.
func (s *site) expectStarts(want int, change func()) {
	s.t.Helper()
	starts := func(host int) int {
		n, _ := strconv.Atoi(
			s.on(host, "journalctl --sync; journalctl -q -u 'hanode@*' | grep -c 'started the model server'"),
		)
		return n
	}
	before := map[int]int{}
	for _, host := range slices.Concat(acrossSets[0][:], acrossSets[1][:]) {
		before[host] = starts(host)
	}
	change()
	s.awaitBothSets()
	for host, n := range before {
		if got := starts(host) - n; got != want || len(s.rankPids(host)) != 1 {
			s.t.Fatalf("host %d has started its rank %d times, want %d, and runs %q", host, got, want, s.rankPids(host))
		}
	}
}

func TestRanksOnHosts_Changes(t *testing.T) {
	const op = operatorHost
	s, load := startAcrossSite(t)
	t.Log(s.on(op, "hactl status"))
	expectWeights := func(weights string) {
		for _, host := range slices.Concat(acrossSets[0][:], acrossSets[1][:]) {
			s.expect(host, "pgrep -af '^/opt/vllm '", 0, "serve /srv/"+weights+" ")
		}
	}

	s.expectStarts(0, func() {
		s.edit(`s/^keys: {/&team: [client-key-team], /`)
		s.converge("")
		s.on(2, "hanode install --upgrade")
		s.on(1, "hanode install --upgrade")
	})
	s.expectStarts(1, func() {
		s.edit(`s/SETTING: "0"/SETTING: "1"/`)
		s.converge("")
	})
	s.expect(op, "hactl logs big", 0, "10.0.0.1-big-1: ", "rank 1 loads /srv/v1 with SETTING=1")
	s.expectStarts(1, func() { t.Log(s.on(op, "hactl restart big")) })

	// A rollout, with the version in the path and then as a placeholder.
	s.expectStarts(1, func() {
		s.edit("s/v1/v2/g")
		s.converge(shortBake, "roll out m:v2 in place of m:v1")
	})
	expectWeights("v2")
	s.edit(`s|/srv/v2|/srv/{version}|`)
	s.converge(shortBake)
	s.expectStarts(1, func() {
		s.edit("s/v2/v3/g")
		s.converge(shortBake, "roll out m:v3 in place of m:v2")
	})
	expectWeights("v3")

	// A command that fails only on a worker is undone on all ranks.
	s.edit(`s|/srv/{version}|/srv/broken-1|`)
	s.expect(op, applyNow, 1, "rank 1 on 10.0.0.", "CUDA out of memory", "the previous configuration is running")
	s.awaitBothSets()
	expectWeights("v3")
	s.edit(`s|/srv/broken-1|/srv/{version}|`)
	s.converge(shortBake)
	load.proceed()

	s.drainInTurn(load)
	for _, fault := range []string{"kill-server", "switchover", "isolate-node"} {
		t.Log(s.on(op, "hactl drill big --yes --fault "+fault))
		s.awaitBothSets()
	}

	// A head and its worker change places.
	s.edit(`s|across: .*|across: [[10.0.0.2, 10.0.0.1], [10.0.0.4, 10.0.0.5]]|`)
	s.converge("")
	s.awaitBothSets()
	s.setPids(acrossSets[0])
	load.proceed()
	load.stop()
}

// drainInTurn drains, reboots and resumes each host of each set.
func (s *site) drainInTurn(load *fleetLoad) {
	const op = operatorHost
	for which, set := range acrossSets {
		for _, host := range set {
			address := "10.0.0." + strconv.Itoa(host)
			s.t.Log(s.on(op, "hactl host drain "+address))
			if left := slices.Concat(s.rankPids(set[0]), s.rankPids(set[1])); len(left) > 0 {
				s.t.Fatalf("the ranks %q still run", left)
			}
			s.expect(op, "hactl status --wait 1m", 0, "host "+address+": drained by")
			if host == set[1] {
				s.t.Log(s.on(op, "hactl status"))
				s.expect(op, fmt.Sprintf("hactl host drain 10.0.0.%d", acrossSets[1-which][1]), 1,
					"no other host has a ready server of big")
			}
			s.reboot(host)
			s.t.Log(s.on(op, "hactl host resume "+address))
			s.setPids(set)
			load.proceed()
		}
	}
}
