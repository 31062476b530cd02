// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"slices"
	"time"
)

// The classes of situations. The scorecard has a total for each.
const (
	withoutFaults = "without faults"
	withFaults    = "with faults"
	withSpares    = "with spares"
)

// situation is what a seed is about.
type situation struct {
	name  string
	class string
	// weight is its number of seeds in each round.
	weight int
	// kinds has the servers that it can have. One that is listed twice is twice as likely.
	kinds []serverKind
	// draw adds the clients and the faults. f has a server and a time for them.
	draw func(sc *scenario, d dice, f fault)
}

var (
	anyLLM     = []serverKind{vllmServer, vllmServer, vllmServer, chatServer}
	onlyVLLM   = []serverKind{vllmServer}
	onlyChat   = []serverKind{chatServer}
	onlySerial = []serverKind{serialServer}
	onlySpeech = []serverKind{speechServer}
	onlyOwn    = []serverKind{ownServer}
)

// healthySituations have servers that work, although many of them seem not to.
var healthySituations = []situation{
	{"ordinary traffic", withoutFaults, 6, anyLLM, drawOrdinary},
	{"conversations with pauses", withoutFaults, 1, onlyChat, drawConversations},
	{"a backlog", withoutFaults, 1, onlySerial, drawBacklog},
	{"slow transcriptions", withoutFaults, 1, onlySpeech, drawTranscriptions},
	{"a blocked front end", withoutFaults, 1, anyLLM, drawBlockedFrontEnd},
	{"a long prompt", withoutFaults, 1, anyLLM, drawLongPrompt},
	{"a kernel that compiles", withoutFaults, 1, onlyVLLM, drawCompilation},
	{"a tool call that is held back", withoutFaults, 1, anyLLM, drawToolCall},
	{"a background job", withoutFaults, 1, onlyOwn, drawBackgroundJob},
	{"empty or repeated answers on request", withoutFaults, 1, anyLLM, drawOddAnswers},
}

var faultySituations = []situation{
	{"a crash", withFaults, 1, anyLLM, drawCrash},
	{"several crashes", withFaults, 2, anyLLM, drawCrashes},
	{"a request that crashes servers", withFaults, 1, anyLLM, drawFatalRequests},
	{"a hung engine", withFaults, 1, onlyVLLM, drawHungEngines},
	{"one hung engine of several", withFaults, 1, onlyVLLM, drawHungRank},
	{"a hung server without counters", withFaults, 1, onlyChat, drawHungChatServer},
	{"a hung speech server", withFaults, 1, onlySpeech, drawHungSpeechServer},
	{"a frozen process", withFaults, 1, anyLLM, drawFreeze},
	{"a lost host", withFaults, 1, anyLLM, drawLostHost},
	{"a failed link", withFaults, 2, anyLLM, drawFailedLink},
	{"a shortage of cache", withFaults, 1, onlyVLLM, drawSlowSpell},
	{"a reload", withFaults, 1, anyLLM, drawReload},
	{"a rollout", withFaults, 1, anyLLM, drawRollout},
	{"a lost quorum", withFaults, 1, anyLLM, drawLostQuorum},
	{"a wrong server", withFaults, 2, anyLLM, drawWrongServer},
	{"only wrong servers", withFaults, 1, anyLLM, drawOnlyWrongServers},
	{"a server that comes back slow", withFaults, 1, anyLLM, drawSlowReturn},
}

// poolSituations need two servers of their own, and are not combined with other situations.
var poolSituations = []situation{
	{"plain requests of any length", withoutFaults, 1, onlySpeech, drawPlainRequests},
	{"a crash inside a 200", withFaults, 1, onlyVLLM, drawReportedCrash},
	{"instant refusals", withFaults, 1, anyLLM, drawRefusals},
	{"a memory limit", withFaults, 1, onlyVLLM, drawMemoryLimit},
}

var situations = slices.Concat(healthySituations, faultySituations,
	[]situation{{"spares", withSpares, 5, anyLLM, drawSpares}}, poolSituations)

// round has the situations in the order in which seeds take them.
func round() (all []situation) {
	for _, candidate := range situations {
		all = append(all, slices.Repeat([]situation{candidate}, candidate.weight)...)
	}
	return all
}

// inTurn is pick for a choice that matters too much to be left to chance in a few rounds.
func inTurn[T any](sc *scenario, choices ...T) T { return choices[sc.turn%uint64(len(choices))] }

func drawOrdinary(sc *scenario, d dice, _ fault) { sc.drawClients(d) }

// drawConversations has no more users than servers, so each could keep its cache.
func drawConversations(sc *scenario, d dice, _ fault) {
	c := client{name: "conversations", key: "alice", site: d.IntN(len(sc.sites))}
	c.concurrency = pick(d, 1, 2)
	c.pause = d.between(3*s, 30*s)
	sc.add(d, c, 6*c.concurrency, job{tokens: 16, stream: true, conversation: 1})
}

// drawBacklog gives servers that take one request at a time a backlog of 8 to 96 s.
func drawBacklog(sc *scenario, d dice, _ fault) {
	sc.engine.step = pick(d, s, s, 3*s)
	c := client{name: "embeddings", key: "alice", site: d.IntN(len(sc.sites))}
	c.concurrency = pick(d, 8, 16, 32) * len(sc.hosts)
	sc.add(d, c, 3*c.concurrency, job{tokens: 1, vector: true})
}

func drawTranscriptions(sc *scenario, d dice, _ fault) {
	sc.addSteady(d, time.Minute, job{tokens: int(pick(d, s, 4*s, 20*s) / sc.engine.step)})
}

// addStall adds a job that stops a server for a while, and streams that come meanwhile.
func (sc *scenario) addStall(d dice, name string, at, length time.Duration, j job) {
	sc.addSteady(d, at+length, job{tokens: 12, stream: true})
	j.tokens = 4
	j.stream = d.chance(50)
	sc.addSingle(d, fmt.Sprint(name, " for ", length), at, j)
}

func drawBlockedFrontEnd(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	length := d.between(6*s, 100*s)
	sc.addStall(d, "a request that blocks the front end", f.at, length, job{parsing: length, waitsForIO: d.chance(30)})
}

func drawLongPrompt(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	length := d.between(6*s, pick(d, 20*s, 100*s, 200*s))
	sc.addStall(d, "a prompt that is read", f.at, length, job{longPrompt: true, blocks: length})
}

func drawCompilation(sc *scenario, d dice, f fault) {
	length := d.between(20*s, pick(d, 60*s, 300*s))
	j := job{longPrompt: d.chance(50), compiles: length}
	name := "a request that compiles a kernel"
	if inTurn(sc, true, false) {
		sc.drawClients(d)
		sc.addStall(d, name, f.at, length, j)
		return
	}

	// Each server has the same streams for a while, so nothing in its gauges hints at a new request.
	c := client{name: "long streams", key: "alice", site: d.IntN(len(sc.sites)), concurrency: 2 * len(sc.hosts)}
	sc.add(d, c, c.concurrency, job{tokens: int(90 * s / sc.engine.step), stream: true})
	j.tokens = 4
	sc.addSingle(d, fmt.Sprint(name, " for ", length), f.at, j)
}

func drawToolCall(sc *scenario, d dice, f fault) {
	if d.chance(50) {
		sc.drawClients(d)
	} else { // no other stream shows that the engine works
		sc.addSteady(d, 2*s, job{tokens: 4, stream: true})
	}
	silence := d.between(6*s, 60*s)
	sc.addSingle(d, fmt.Sprint("a tool call that is held back for ", silence), f.at, job{stream: true})
	call := &sc.jobs[len(sc.jobs)-1]
	call.toolCall = int(silence / sc.engine.step)
	call.tokens = pick(d, 0, 8, 8) + call.toolCall
}

func drawBackgroundJob(sc *scenario, d dice, f fault) {
	sc.addSteady(d, 2*s, job{tokens: 1, vector: true})
	length := d.between(30*s, 280*s)
	c := client{key: "bob", site: d.IntN(len(sc.sites)), start: f.at, concurrency: 1}
	c.name = fmt.Sprint("a job of ", length)
	sc.add(d, c, 1, job{tokens: 1, background: true, blocks: length})
}

func drawOddAnswers(sc *scenario, d dice, _ fault) {
	sc.drawClients(d)
	j := pick(d, job{}, job{tokens: 24, repeats: true})
	j.stream = d.chance(50)
	sc.addSteady(d, 90*s, j)
}

func (sc *scenario) plant(f fault, kind string) {
	f.kind = kind
	sc.faults = append(sc.faults, f)
}

func drawCrash(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	sc.addSteady(d, 20*s, job{tokens: 24, stream: true})
	sc.plant(f, crash)
}

func drawCrashes(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	next := fault{server: (f.server + 1) % len(sc.hosts)}
	switch inTurn(sc, 0, 1, 2) {
	case 0: // an out-of-memory cascade
		sc.plant(f, crash)
		next.at = f.at + d.between(300*ms, 3*s)
	case 1: // the second server fails with a queue, when the first is back
		sc.engine.slots = min(sc.engine.slots, 4)
		sc.engine.restart = 15 * s
		c := client{name: "long streams", key: "bob", site: d.IntN(len(sc.sites)), concurrency: 16}
		sc.add(d, c, c.concurrency, job{tokens: int(20 * s / sc.engine.step), stream: true})
		sc.plant(f, crash)
		next.at = f.at + d.between(20*s, 45*s)
	default: // requests wait while all servers start, and then lose one
		sc.engine.restart = 4 * s
		for server := range sc.hosts {
			sc.plant(fault{server: server, at: -s + time.Duration(server)*100*ms}, crash)
		}
		next.at = d.between(35*s, 44*s)
	}
	sc.plant(next, crash)
}

func drawFatalRequests(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	c := client{name: "fatal requests", key: "bob", site: d.IntN(len(sc.sites)), start: f.at, concurrency: 1}
	c.pause = sc.engine.restart + 12*s
	sc.add(d, c, pick(d, 1, 2), job{tokens: 20, fatal: true, stream: inTurn(sc, false, true)})
}

func drawHungEngines(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	sc.addSteady(d, 40*s, job{tokens: 24, stream: true})
	driverFails := d.chance(50)
	for server, host := range sc.hosts {
		if server == f.server || driverFails && host == sc.hosts[f.server] {
			sc.plant(fault{server: server, at: f.at + time.Duration(server)*s}, hangEngine)
		}
	}
}

func drawHungRank(sc *scenario, d dice, f fault) {
	sc.engine.ranks = pick(d, 2, maxRanks)
	if d.chance(60) { // otherwise the engine is idle when it hangs
		sc.drawClients(d)
	}
	sc.addSteady(d, 3*time.Minute, job{tokens: 12, stream: d.chance(70)})
	sc.plant(f, hangRank)
}

func drawHungChatServer(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	sc.addSteady(d, 40*s, job{tokens: 12, stream: d.chance(70)})
	sc.plant(f, hangEngine)
}

func drawHungSpeechServer(sc *scenario, d dice, f fault) {
	drawTranscriptions(sc, d, f)
	sc.plant(f, hangEngine)
}

func drawFreeze(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	sc.addSteady(d, 40*s, job{tokens: 12, stream: d.chance(70)})
	sc.plant(f, freeze)
}

func drawLostHost(sc *scenario, d dice, f fault) {
	sc.sites[0].member = -1 // a client does not survive its own gate
	sc.drawClients(d)
	sc.addSteady(d, 20*s, job{tokens: 24, stream: true})
	f.length = 60 * s
	sc.plant(f, hangHost)
}

// drawFailedLink adds outages to a situation that has no other fault.
func drawFailedLink(sc *scenario, d dice, f fault) {
	sc.drawSituation(d, pick(d, healthySituations[0], pick(d, healthySituations...)), f)
	sc.clients[0].site = max(1, sc.clients[0].site) // only application gates have links that fail
	sc.drawOutages(d)
}

func drawSlowSpell(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	f.length = d.between(3*s, 8*s)
	for f.server = range sc.hosts {
		sc.plant(f, slowSpell)
	}
}

func drawReload(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	sc.plant(f, reloaded)
}

func drawRollout(sc *scenario, d dice, f fault) {
	sc.engine.restart = 4 * s
	sc.drawClients(d)
	kind := inTurn(sc, rollout, badRollout)
	if kind == badRollout {
		sc.addSteady(d, time.Minute, job{tokens: 16, stream: d.chance(50)})
	}
	sc.plant(f, kind)
}

func drawLostQuorum(sc *scenario, d dice, f fault) {
	sc.drawClients(d)
	f.length = d.between(5*s, 40*s)
	sc.plant(f, lostQuorum)
}

// drawDefect adds the clients for a situation with wrong servers, and returns what is wrong with those.
func (sc *scenario) drawDefect(d dice) (kind string) {
	kind = inTurn(sc, serverErrors, emptyAnswers, repeatedToken, slowdown)
	if kind == slowdown { // the usual clients would take hours
		sc.engine.step = pick(d, 50*ms, 100*ms)
	} else {
		sc.drawClients(d)
	}
	sc.incurable = d.chance(30)
	lasts := 3 * time.Minute
	if sc.incurable {
		lasts = 8 * time.Minute
	}
	sc.addSteady(d, lasts, job{tokens: 16, stream: d.chance(50)})
	return kind
}

func drawWrongServer(sc *scenario, d dice, f fault) { sc.plant(f, sc.drawDefect(d)) }

func drawOnlyWrongServers(sc *scenario, d dice, f fault) {
	kind := sc.drawDefect(d)
	for f.server = range sc.hosts {
		sc.plant(f, kind)
	}
}

func drawSlowReturn(sc *scenario, d dice, f fault) {
	sc.engine.step = pick(d, 50*ms, 100*ms)
	sc.addSteady(d, sc.engine.restart+3*time.Minute, job{tokens: 16, stream: d.chance(50)})
	sc.plant(f, slowReturn)
}

// drawPlainRequests has servers that sleep while their GPU works.
func drawPlainRequests(sc *scenario, d dice, _ fault) {
	sc.engine.step = 100 * ms
	c := client{name: "requests of 0.1 s to 10 minutes", key: "alice", site: d.IntN(len(sc.sites))}
	c.concurrency = pick(d, 1, 3)
	sc.add(d, c, 12, job{tokens: 1, waitsForIO: true})
	for id := range sc.jobs {
		length := pick(d, 100*ms, s, s, 5*s, 20*s, 20*s, 50*s, d.between(50*s, 10*time.Minute))
		sc.jobs[id].tokens = int(length / sc.engine.step)
	}
}

func drawReportedCrash(sc *scenario, d dice, f fault) {
	sc.engine.reportsCrash = true
	sc.engine.responses = false
	sc.addSteady(d, 20*s, job{tokens: 24, stream: true})
	sc.addSingle(d, "a fatal stream", f.at, job{tokens: 20, fatal: true, stream: true})
}

func drawRefusals(sc *scenario, d dice, f fault) {
	sc.addSteady(d, time.Minute, job{tokens: 12, stream: d.chance(50)})
	f.length = 40 * s
	sc.plant(f, refusals)
}

// drawMemoryLimit kills one of two servers, and the other has no memory for the streams of both.
func drawMemoryLimit(sc *scenario, d dice, f fault) {
	const streams = 14
	sc.hosts = []int{0, 1}
	sc.engine.slots = 256
	sc.engine.memory = 10
	c := client{
		name:        "long streams",
		key:         "alice",
		site:        d.IntN(len(sc.sites)),
		concurrency: streams,
		interval:    300 * ms,
	}
	sc.add(d, c, streams, job{tokens: int(30 * s / sc.engine.step), stream: true})
	sc.plant(fault{server: f.server % len(sc.hosts), at: f.at + 8*s}, crash)
}
