// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

const (
	ms = time.Millisecond
	s  = time.Second
	// baseModel is the model that needs no adapter.
	baseModel = "base"
)

// scenario is all that a seed decides. Its times count from the start of the clients.
type scenario struct {
	seed      uint64
	situation situation
	// turn grows by one with each seed of the same situation.
	turn uint64
	// hosts has the host of each server.
	hosts  []int
	engine engineSpec
	// sites are where clients run. The first has a member's gate, and the others application gates.
	sites   []site
	clients []client
	jobs    []job
	faults  []fault
	// incurable is set if a wrong server is still wrong after a restart.
	incurable bool
	spares    sparePlan
	// phase is how much longer than usual the servers run before the clients start.
	phase time.Duration
	// limits has those of each key that has any.
	limits map[string]keyLimits
}

// serverKind is the program that the servers run. Only vLLM has counters.
type serverKind int

const (
	vllmServer serverKind = iota
	// chatServer is like Ollama: each slot has its own prompt cache.
	chatServer
	// serialServer embeds in its event loop, so even a health probe waits for all earlier requests.
	serialServer
	// speechServer transcribes, and accepts no canary.
	speechServer
	// ownServer is a program that its user has written, with background jobs and a canary of its own.
	ownServer
)

func (k serverKind) String() string {
	return [...]string{"vLLM", "chat", "serial", "speech", "own"}[k]
}

// preset returns the name of the preset that "hactl init" would be given.
func (k serverKind) preset() string {
	switch k {
	case vllmServer:
		return "vllm"
	case ownServer:
		return "http"
	default:
		return "openai"
	}
}

// atGates returns the kind that gates take the servers for. They warm only a known engine, and a
// chatServer renders prompts as Ollama does.
func (k serverKind) atGates() string {
	if k == chatServer {
		return "ollama"
	}
	return k.preset()
}

type engineSpec struct {
	kind serverKind
	// ranks is the number of data-parallel engines in each server. 0 means one.
	ranks int
	// container is set if nodes cannot measure the CPU time of their servers.
	container bool
	// earlyEvent is set if a chat stream's first event comes before the engine has the request.
	earlyEvent bool
	// responses is set if clients stream text with the Responses API.
	responses bool
	// reportsCrash is set if it ends its streams with an error event before a fatal request kills it.
	reportsCrash bool
	slots        int
	// memory is the number of running requests above which it crashes, or 0.
	memory int
	// declared is set if the operator has told the gates the number of slots.
	declared bool
	// step is the time for one token of each running request, and lag is the age of the gauges.
	step, lag, restart time.Duration
}

// hardLimit reports whether the operator has limited the requests of servers that may have no queue.
func (e engineSpec) hardLimit() bool { return e.declared && e.kind != vllmServer }

func (e engineSpec) rankCount() int { return max(1, e.ranks) }

type site struct {
	// member is the index of the server whose node's gate is used, or -1 for the witness's.
	member  int
	delay   time.Duration
	outages []outage
}

type outage struct {
	kind       string
	at, length time.Duration
}

const dropout, asleep, newAddress = "drops out", "sleeps", "changes its address"

// client sends its jobs in order, so many at a time.
type client struct {
	name, key   string
	site        int
	start       time.Duration
	concurrency int
	pause       time.Duration
	// interval is the time between the planned starts of its jobs.
	interval time.Duration
	// idleTimeout is how long it waits for the next output, or 0 for no limit.
	idleTimeout time.Duration
	jobs        []int
}

type job struct {
	client           int
	model            string
	tokens, priority int
	stream, vector   bool
	// conversation numbers the long prompt that it shares with other jobs, or is 0.
	conversation int
	// longPrompt is set if its prompt is a large document.
	longPrompt bool
	// blocks is how long it stops the engine, unless its prompt is cached.
	blocks time.Duration
	// compiles is how long it stops an engine that has not yet compiled its kernel.
	compiles time.Duration
	// background is set if the server responds at once, and the client polls for the result.
	background bool
	// parsing is how long it blocks the server's front end.
	parsing time.Duration
	// waitsForIO is set if it uses no CPU, as when the server downloads an image or waits for its GPU.
	waitsForIO bool
	// toolCall is the number of its last tokens that the server buffers, and sends as a tool call.
	toolCall int
	// firstWord tells its answer from those of the jobs around it.
	firstWord int
	// repeats is set if its right answer is one repeated token.
	repeats bool
	// constrained is set if it needs a grammar.
	constrained bool
	// fatal is set if it crashes every server that runs it.
	fatal bool
	// cancelAfter is when its client loses interest in it, or 0.
	cancelAfter time.Duration
}

// answer is the part of the job's right answer from one token to another.
func (j job) answer(from, to int) string {
	if j.repeats {
		return strings.Repeat(words(j.firstWord, j.firstWord+1), to-from)
	}
	return words(j.firstWord+from, j.firstWord+to)
}

type fault struct {
	kind       string
	server     int
	at, length time.Duration
}

const (
	crash, hangEngine, hangHost  = "crashes", "has a hung engine", "loses its host"
	slowSpell, reloaded, rollout = "is short of cache", "is reloaded", "starts a rollout"
	lostQuorum                   = "loses the quorum"

	badRollout = "gets a version that returns 500"

	hangRank = "has one hung engine of several"
	freeze   = "is frozen"

	slowReturn = "crashes, and comes back 20 times slower"

	// These make a server wrong.
	serverErrors  = "returns 500"
	emptyAnswers  = "gives empty answers"
	repeatedToken = "repeats one token"
	slowdown      = "is 20 times slower"
	voidVectors   = "returns vectors of zeros"
	stuckGrammars = "never starts a request that needs a grammar"

	noStart = "crashes, and cannot start for a while"

	refusals = "answers 429 at once"
)

type dice struct{ *rand.Rand }

func (d dice) chance(percent int) bool { return d.IntN(100) < percent }

func (d dice) between(low, high time.Duration) time.Duration {
	return (low + time.Duration(d.Int64N(int64(high-low)))).Round(ms)
}

func pick[T any](d dice, choices ...T) T { return choices[d.IntN(len(choices))] }

func draw(seed uint64) *scenario {
	d := dice{rand.New(rand.NewPCG(seed, 0))}
	all := round()
	rounds, position := seed/uint64(len(all)), seed%uint64(len(all))
	sc := &scenario{
		seed:      seed,
		situation: all[position],
		turn:      rounds*uint64(all[position].weight) + position,
		hosts:     []int{0, 1},
		sites:     []site{{member: pick(d, -1, 1)}},
		phase:     d.between(0, 10*s),
	}
	if d.chance(25) {
		sc.hosts = pick(d, []int{0, 1, 2}, []int{0, 0, 1, 1})
	}
	for range 2 {
		sc.sites = append(sc.sites, site{delay: pick(d, ms, 10*ms, 75*ms, 175*ms, 225*ms)})
	}
	sc.drawSituation(d, sc.situation, fault{server: d.IntN(len(sc.hosts)), at: d.between(2*s, 10*s)})

	if len(sc.faults) > 0 && d.chance(25) {
		sc.drawOutages(d)
	}
	if d.chance(25) {
		sc.drawImpatience(d)
	}
	if d.chance(25) {
		sc.drawLimits(d)
	}
	return sc
}

// drawSituation chooses the servers for a situation, and adds its clients and faults.
func (sc *scenario) drawSituation(d dice, of situation, f fault) {
	sc.engine = engineSpec{
		kind:      pick(d, of.kinds...),
		container: d.chance(25),
		slots:     pick(d, 4, 16, 32, 256),
		declared:  d.chance(15),
		step:      d.between(100*ms, 250*ms),
		lag:       pick(d, 0, 0, 0, 3*s),
		restart:   pick(d, 4*s, 15*s, 90*s),
	}
	switch sc.engine.kind {
	case chatServer:
		sc.engine.slots = pick(d, 1, 4)
	case serialServer:
		sc.engine.slots = 1
	default:
	}
	switch d.IntN(8) {
	case 0:
		sc.engine.earlyEvent = true
	case 1:
		sc.engine.responses = true
	}
	of.draw(sc, d, f)
}

// add appends a client with n jobs like j. Their lengths vary, up to twice that of j.
func (sc *scenario) add(d dice, c client, n int, j job) {
	for i := range n {
		own := j
		own.client = len(sc.clients)
		own.firstWord = len(sc.jobs) % 100
		if j.tokens > 1 {
			own.tokens += d.IntN(j.tokens)
		}
		if j.conversation > 0 {
			own.conversation = 1000*len(sc.clients) + 1 + i%c.concurrency
		}
		if own.model == "" {
			own.model = baseModel
		}
		c.jobs, sc.jobs = append(c.jobs, len(sc.jobs)), append(sc.jobs, own)
	}
	sc.clients = append(sc.clients, c)
}

// addSingle appends one job of the first client's application.
func (sc *scenario) addSingle(d dice, name string, at time.Duration, j job) {
	first := sc.clients[0]
	sc.add(d, client{name: name, key: first.key, site: first.site, start: at, concurrency: 1}, 1, j)
}

// addSteady appends a light client that sends jobs like j until a time.
func (sc *scenario) addSteady(d dice, until time.Duration, j job) {
	c := client{name: "steady requests", key: "alice", site: d.IntN(len(sc.sites)), concurrency: 8, interval: 2 * s}
	sc.add(d, c, int(until/c.interval), j)
}

// drawClients adds ordinary traffic.
func (sc *scenario) drawClients(d dice) {
	key, where, alone := "alice", d.IntN(len(sc.sites)), d.chance(50)
	capacity := min(sc.engine.slots*len(sc.hosts), 48)
	for i := range pick(d, 1, 2, 3) {
		if i > 0 && !alone {
			key, where = pick(d, "alice", "bob", "carol"), d.IntN(len(sc.sites))
		}
		c := client{key: key, site: where, start: d.between(0, 3*s)}
		switch roll := d.IntN(100); {
		case roll < 35:
			c.name, c.concurrency, c.pause = "chats", pick(d, 1, 4, 8), d.between(0, s)
			sc.add(d, c, 3*c.concurrency, job{tokens: 16, stream: true, conversation: d.IntN(2)})
		case roll < 65:
			c.name, c.concurrency = "batch", pick(d, (capacity+1)/2, capacity, 2*capacity)
			sc.add(d, c, 3*c.concurrency, job{tokens: 24, priority: 10})
			if d.chance(30) {
				c.name, c.concurrency, c.start = "urgent chats", 1, c.start+3*s
				sc.add(d, c, 3, job{tokens: 16, stream: true, priority: -1})
			}
		case roll < 77:
			c.name, c.concurrency = "embeddings", pick(d, 8, 48)
			sc.add(d, c, 8*c.concurrency, job{tokens: 1, vector: true})
		case roll < 87:
			for _, adapter := range []string{"a", "b"} {
				c.name, c.concurrency = "adapter "+adapter, 2*len(sc.hosts)
				sc.add(d, c, c.concurrency, job{model: adapter, tokens: 80})
				c.start += s
			}
			c.name, c.concurrency, c.start = "chats", 4, c.start+2*s
			sc.add(d, c, 8, job{tokens: 16, stream: true})
		case roll < 98:
			c.name, c.concurrency = "essays", pick(d, 2, 8)
			sc.add(d, c, c.concurrency, job{tokens: int(30 * s / sc.engine.step)})
		default:
			c.name, c.concurrency = "requests of up to ten minutes", 2
			sc.add(d, c, c.concurrency, job{tokens: int(280 * s / sc.engine.step)})
		}
	}
}

// drawImpatience gives the first client an idle timeout, or has it cancel a third of its jobs.
func (sc *scenario) drawImpatience(d dice) {
	c := &sc.clients[0]
	if d.chance(50) {
		c.idleTimeout = pick(d, 10*s, 30*s, time.Minute)
		c.name += fmt.Sprint(" with an idle timeout of ", c.idleTimeout)
		return
	}
	c.name += " that are often canceled"
	for _, id := range c.jobs {
		if d.chance(33) {
			sc.jobs[id].cancelAfter = d.between(10*ms, 8*s)
		}
	}
}

func (sc *scenario) drawOutages(d dice) {
	at := d.between(2*s, 10*s)
	outages := pick(d,
		[]outage{{dropout, at, d.between(s, 6*s)}},
		[]outage{{dropout, at, d.between(s, 6*s)}, {dropout, at + 20*s, d.between(s, 6*s)}},
		[]outage{{dropout, at, d.between(8*s, 15*s)}},
		[]outage{{dropout, at, d.between(20*s, 40*s)}},
		[]outage{{asleep, at, 25 * s}},
		[]outage{{newAddress, at, d.between(100*ms, s)}})
	sc.sites[max(1, sc.clients[0].site)].outages = outages
}

// networkFails reports whether a job's client ever loses its link, or any host is lost.
func (sc *scenario) networkFails(id int) bool {
	losesHost := func(f fault) bool { return f.kind == hangHost }
	return len(sc.sites[sc.clientOf(id).site].outages) > 0 || slices.ContainsFunc(sc.faults, losesHost)
}

func (sc *scenario) clientOf(id int) client { return sc.clients[sc.jobs[id].client] }

func serverName(i int) string { return fmt.Sprintf("n%d", i+1) }

func (sc *scenario) String() string {
	e := sc.engine
	lines := []string{
		fmt.Sprintf("seed %d: %s", sc.seed, sc.situation.name),
		fmt.Sprintf("servers on hosts %v with %d slots (declared: %v), %v a step, gauges %v late, %v to restart",
			sc.hosts, e.slots, e.declared, e.step, e.lag, e.restart),
		fmt.Sprintf("%v with %d engines each (in a container: %v, early events: %v, Responses: %v, incurable: %v)",
			e.kind, e.rankCount(), e.container, e.earlyEvent, e.responses, sc.incurable),
	}
	for _, c := range sc.clients {
		at := sc.sites[c.site]
		where := fmt.Sprintf("application gate %d, %v away", c.site, 2*at.delay)
		if c.site == 0 {
			where = "the gate of " + memberName(at.member)
		}
		lines = append(lines, fmt.Sprintf("%v: %s starts %s (jobs %d to %d, %d at a time) at %s",
			c.start, c.key, c.name, c.jobs[0], c.jobs[len(c.jobs)-1], c.concurrency, where))
	}
	if sc.spares.count > 0 {
		lines = append(lines, fmt.Sprintf("spares: %+v", sc.spares))
	}
	for key, limits := range sc.limits {
		lines = append(lines, fmt.Sprintf("%s has the limits %+v", key, limits))
	}
	for i, at := range sc.sites {
		for _, o := range at.outages {
			lines = append(lines, fmt.Sprintf("%v: the host of application gate %d %s (%v)", o.at, i, o.kind, o.length))
		}
	}
	for _, f := range sc.faults {
		lines = append(lines, fmt.Sprintf("%v: %s %s (%v)", f.at, serverName(f.server), f.kind, f.length))
	}
	return strings.Join(lines, "\n")
}

func memberName(server int) string {
	if server < 0 {
		return "witness"
	}
	return serverName(server)
}
