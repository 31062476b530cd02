// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

const (
	// A call has callWords words, each of which is the version of the server that wrote it.
	callWords = 8
	wordTime  = 500 * time.Millisecond
	// The calls, the rollout and the fault of a faultPlan begin within planTime.
	planTime = 12 * time.Second
)

// planServer is how a server differs from the usual one.
type planServer int

const (
	usualServer planServer = iota
	// oldServer continues nothing.
	oldServer
	// otherModel has another version, outside of a rollout.
	otherModel
)

// planFault is what happens to a server.
type planFault int

const (
	breaksStreams planFault = iota
	crashes
	goesForGood
)

// faultPlan is a group's traffic, with one fault.
type faultPlan struct {
	servers       []planServer
	singlePrimary bool
	// calls has the start of each.
	calls []time.Duration
	// rollout is when a rollout begins, or 0.
	rollout time.Duration
	// loadTime is how long a server takes to start.
	loadTime time.Duration
	fault    planFault
	faultAt  time.Duration
	victim   int
}

func randomPlan(seed uint64) (plan faultPlan) {
	random := rand.New(rand.NewPCG(seed, 0))
	within := func(limit time.Duration) time.Duration { return 1 + time.Duration(random.Int64N(int64(limit))) }

	kinds := []planServer{usualServer, usualServer, oldServer, otherModel}
	if random.IntN(2) == 0 {
		plan.rollout = within(planTime / 2)
		kinds = kinds[:3]
	}
	plan.servers = []planServer{usualServer}
	for range random.IntN(4) {
		plan.servers = append(plan.servers, kinds[random.IntN(len(kinds))])
	}
	plan.singlePrimary = random.IntN(3) == 0
	for range 4 {
		plan.calls = append(plan.calls, within(planTime))
	}
	plan.loadTime = within([]time.Duration{planTime, 2 * time.Minute}[random.IntN(2)])
	plan.fault = planFault(random.IntN(3))
	plan.faultAt = within(planTime)

	// The first server has most of the calls.
	plan.victim = random.IntN(2) * random.IntN(len(plan.servers))
	return plan
}

// planGroup carries out a faultPlan, and tells the gates what their nodes would.
type planGroup struct {
	plan  faultPlan
	world *gatetest.World
	entry *gatetest.Node
	// changing lets one change at a time reach the gates.
	changing sync.Mutex

	// mu guards the fields below, and those of the members.
	mu      sync.Mutex
	members []*planMember
	primary routing.Primary
	rolling bool
}

// planMember is a llama.cpp that writes one tool call.
type planMember struct {
	group *planGroup
	node  *gatetest.Node
	id    string
	old   bool

	version string
	down    bool
	gone    bool
	running int
	// broken is closed when the running calls break.
	broken chan struct{}
}

func (m *planMember) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	data, _ := io.ReadAll(r.Body)
	body := gjson.ParseBytes(data)
	m.group.mu.Lock()
	down, version, broken := m.down, m.version, m.broken
	m.running++
	m.group.mu.Unlock()
	defer func() {
		m.group.mu.Lock()
		defer m.group.mu.Unlock()
		m.running--
	}()

	switch {
	case down:
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	case r.URL.Path != gatetest.ChatPath:
		answerCallProbe(w, r, body, m.old)
		return
	}

	written := body.Get("messages.1.content").Str
	if written == "" {
		sendCall(w, r, `"name":"f","arguments":"{\"a\": \"by"`)
	}
	for range callWords - strings.Count(written, " v") {
		select {
		case <-time.After(wordTime):
		case <-broken:
			panic(http.ErrAbortHandler)
		case <-r.Context().Done():
			return
		}
		sendCall(w, r, `"arguments":" `+version+`"`)
	}
	if !strings.HasSuffix(written, "</call>") {
		sendCall(w, r, `"arguments":"\"}"`)
	}
	gatetest.Respond(w, r, "text/event-stream", gatetest.LastChunks)
}

// startPlanGroup starts the servers. With buffered, none can continue a call.
func startPlanGroup(t *testing.T, plan faultPlan, buffered bool) *planGroup {
	t.Helper()
	g := &planGroup{plan: plan, world: gatetest.NewWorld(t)}
	for i, kind := range plan.servers {
		member := &planMember{group: g, id: fmt.Sprint("n", i), version: "v1", broken: make(chan struct{})}
		member.old = buffered || kind == oldServer
		if kind == otherModel {
			member.version = "v0"
		}
		g.members = append(g.members, member)
	}
	for _, member := range g.members {
		member.node = g.world.Add(member.id, member, gatetest.InferenceGroup, likeFleet, g.configure)
	}
	g.entry = g.world.Add("entry", nil, gatetest.InferenceGroup, likeFleet, g.configure)
	g.change(func() {})
	return g
}

func (g *planGroup) configure(c *proxy.Config) {
	if !g.plan.singlePrimary {
		c.Balance = proxy.BalanceSpill
	}
	c.Model = func(_, node string) string { return g.model(node) }
	c.Members = func(string) []string {
		g.mu.Lock()
		defer g.mu.Unlock()
		return g.eligible()
	}
	c.Candidates = func(string) []string {
		g.mu.Lock()
		defer g.mu.Unlock()
		return slices.DeleteFunc(g.eligible(), func(id string) bool { return id == g.primary.Node })
	}
	for i := range c.Instances {
		c.Instances[i].Status = func() serverside.InstanceStatus {
			return serverside.InstanceStatus{Model: g.model(c.Node)}
		}
	}
}

func (g *planGroup) model(node string) string {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, member := range g.members {
		if member.id == node && !member.down {
			return member.version
		}
	}
	return ":"
}

// eligible returns the servers that may get requests, in their order. The caller holds mu.
func (g *planGroup) eligible() (ids []string) {
	for _, member := range g.members {
		if !member.down && member.version != "v0" {
			ids = append(ids, member.id)
		}
	}
	return ids
}

// change runs apply with mu held, elects a primary if that is needed, and tells the gates.
func (g *planGroup) change(apply func()) {
	g.changing.Lock()
	defer g.changing.Unlock()

	g.mu.Lock()
	apply()
	before := g.primary
	primary := routing.Primary{Node: before.Node, Epoch: before.Epoch, Exists: true, InRollout: g.rolling}
	if eligible := g.eligible(); !slices.Contains(eligible, primary.Node) {
		primary.Node = append(eligible, "")[0]
		primary.Epoch++
	}
	var standbys []string
	for _, member := range g.members {
		member.node.SetReady(!member.down)
		primary.AnyRestarting = primary.AnyRestarting || (member.down && !member.gone)
		if !member.down && member.id != primary.Node {
			standbys = append(standbys, member.id)
		}
	}
	primary.Restarting = primary.AnyRestarting && primary.Node == ""
	g.primary = primary
	g.mu.Unlock()

	for _, member := range g.members {
		switch member.id {
		case primary.Node:
			member.node.Hold(primary.Epoch, false)
		case before.Node:
			member.node.Hold(0, true)
		}
	}
	g.world.SetStandbys(standbys...)
	g.world.SetPrimary(primary)
}

// restart has a server that is down load a version, unless the run ends first.
func (g *planGroup) restart(ctx context.Context, member *planMember, version string) {
	select {
	case <-time.After(g.plan.loadTime):
	case <-ctx.Done():
	}
	g.change(func() {
		member.version = version
		member.down = member.gone
	})
}

// hit causes the fault.
func (g *planGroup) hit(ctx context.Context) {
	victim := g.members[g.plan.victim]
	var restarts bool
	var version string
	g.change(func() {
		close(victim.broken)
		victim.broken = make(chan struct{})
		version = victim.version
		restarts = g.plan.fault == crashes && !victim.down
		victim.gone = g.plan.fault == goesForGood
		victim.down = victim.down || g.plan.fault != breaksStreams
	})
	if restarts {
		g.restart(ctx, victim, version)
	}
}

// roll brings one server after the other to v2, each when it is idle. The first one comes last.
func (g *planGroup) roll(ctx context.Context) {
	g.change(func() { g.rolling = true })
	for _, member := range slices.Backward(g.members) {
		for taken := false; !taken && ctx.Err() == nil; {
			wait.Elapse(time.Second)
			g.change(func() {
				taken = member.gone || (!member.down && member.running == 0)
				member.down = member.down || taken
			})
		}
		g.restart(ctx, member, "v2")
	}
	g.change(func() { g.rolling = false })
}

// planCall is what became of a call.
type planCall struct {
	// failure is empty if the client has the whole call.
	failure string
	// streamed is set if the client had a part of it early.
	streamed bool
}

func (g *planGroup) call(t *testing.T) (result planCall) {
	t.Helper()
	client := gatetest.Browser(t)
	client.Timeout = 0
	res, err := client.Post("http://"+g.entry.Address+gatetest.ChatPath, "application/json",
		strings.NewReader(callRequest))
	if err != nil {
		return planCall{failure: err.Error()}
	}
	defer res.Body.Close()

	var firstPart time.Time
	var arguments, last string
	for lines := bufio.NewScanner(res.Body); lines.Scan(); {
		last = cmp.Or(lines.Text(), last)
		part := gjson.Get(strings.TrimPrefix(lines.Text(), "data: "), "choices.0.delta.tool_calls.0.function.arguments")
		if part.Str != "" && arguments == "" {
			firstPart = time.Now()
		}
		arguments += part.Str
	}
	result.streamed = arguments != "" && time.Since(firstPart) > 0

	// One version writes all of a call.
	whole := func(version string) string { return `{"a": "by` + strings.Repeat(" "+version, callWords) + `"}` }
	if last != "data: [DONE]" || !gjson.Valid(arguments) {
		result.failure = arguments + " and then " + last
	} else if arguments != whole("v1") && arguments != whole("v2") {
		t.Errorf("the client got the call %s", arguments)
	}
	return result
}

// run returns the result of each of the plan's calls.
func (plan faultPlan) run(t *testing.T, buffered bool) []planCall {
	t.Helper()
	results := make([]planCall, len(plan.calls))
	synctest.Test(t, func(t *testing.T) {
		g := startPlanGroup(t, plan, buffered)
		g.call(t) // it starts the probes
		g.entry.ClientSide.AwaitPrefillProbes()

		ctx, cancel := context.WithCancel(t.Context())
		var calls, events sync.WaitGroup
		at := func(group *sync.WaitGroup, delay time.Duration, run func()) {
			group.Go(func() {
				wait.Elapse(delay)
				run()
			})
		}
		at(&events, plan.faultAt, func() { g.hit(ctx) })
		if plan.rollout > 0 {
			at(&events, plan.rollout, func() { g.roll(ctx) })
		}
		for i, start := range plan.calls {
			at(&calls, start, func() { results[i] = g.call(t) })
		}
		calls.Wait()
		cancel()
		events.Wait()
	})
	return results
}

// For a fault at a random moment, the defaults fail no call that survives if it is buffered.
func TestCalls_NeverWorseThanBuffered(t *testing.T) {
	var total, streamed, streamedAtFault, failedInBoth, beforeRollout int

	// Seed 12 loses the last old server of a rollout, and seed 80 a primary whose successor continues nothing.
	seeds := []uint64{12, 80}
	for i := range exhaustive.Sample(4, exhaustive.Pick(20, 1000)) {
		seeds = append(seeds, uint64(100+i))
	}
	for _, seed := range seeds {
		plan := randomPlan(seed)
		buffered := plan.run(t, true)
		for i, got := range plan.run(t, false) {
			start := plan.calls[i]
			total++
			if got.streamed {
				streamed++
			}
			if got.streamed && start < plan.faultAt && plan.faultAt < start+callWords*wordTime {
				streamedAtFault++
			}

			// No gate can know that a rollout is about to take the servers that could finish a call.
			overtaken := got.streamed && start < plan.rollout && plan.fault == goesForGood
			switch {
			case buffered[i].streamed:
				t.Errorf("seed %d: call %d is not buffered", seed, i)
			case got.failure == "":
			case buffered[i].failure != "":
				failedInBoth++
			case overtaken:
				beforeRollout++
			default:
				t.Errorf("seed %d, %+v: call %d fails unless it is buffered: %s", seed, plan, i, got.failure)
			}
		}
	}
	t.Logf("of %d calls, %d streamed, %d of them during the fault; %d failed in both runs, and %d only because "+
		"they streamed before a rollout began", total, streamed, streamedAtFault, failedInBoth, beforeRollout)
	if streamedAtFault == 0 {
		t.Error("no call streamed during a fault")
	}
}
