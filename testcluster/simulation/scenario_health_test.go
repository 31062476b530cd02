// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"time"
)

// drawHealthCase adds a server that is hard to judge: one that works but seems not to, or the
// reverse.
func (sc *scenario) drawHealthCase(d dice) {
	f := fault{server: d.IntN(len(sc.hosts)), at: d.between(2*s, 10*s)}
	if d.chance(30) {
		sc.engine.kind = chatServer
	}
	switch d.IntN(14) {
	case 0:
		sc.drawBacklog(d)
	case 1:
		j := job{tokens: 4, stream: d.chance(50), parsing: d.between(6*s, 100*s), waitsForIO: d.chance(30)}
		sc.addSteady(d, f.at+j.parsing, job{tokens: 12, stream: true})
		sc.addSingle(d, fmt.Sprint("a request that blocks the front end for ", j.parsing), f.at, j)
	case 2:
		j := job{tokens: 4, stream: d.chance(50), blocks: d.between(20*s, 100*s)}
		if sc.engine.kind == chatServer && d.chance(50) {
			j.blocks = d.between(130*s, 200*s) // it runs on a CPU
		}
		sc.addSteady(d, f.at+j.blocks, job{tokens: 12, stream: true})
		sc.addSingle(d, fmt.Sprint("a prompt that takes ", j.blocks), f.at, j)
	case 3:
		sc.engine.kind = vllmServer
		sc.engine.ranks = pick(d, 2, maxRanks)
		if d.chance(40) { // the engine is idle when it hangs
			sc.dropClients()
		}
		sc.addSteady(d, 3*time.Minute, job{tokens: 12, stream: d.chance(70)})
		sc.plant(f, hangRank)
	case 4:
		sc.engine.kind = chatServer
		sc.addSteady(d, 40*s, job{tokens: 12, stream: d.chance(70)})
		if d.chance(60) {
			sc.plant(f, hangEngine)
		}
	case 5:
		sc.engine.kind = speechServer
		sc.dropClients()
		sc.addSteady(d, time.Minute, job{tokens: int(pick(d, s, 4*s, 20*s) / sc.engine.step)})
		if d.chance(60) {
			sc.plant(f, hangEngine)
		}
	case 6:
		sc.addSteady(d, 40*s, job{tokens: 12, stream: d.chance(70)})
		sc.plant(f, freeze)
	case 7:
		silence := d.between(6*s, 60*s)
		buffered := int(silence / sc.engine.step)
		if d.chance(50) { // no other stream shows that the engine works
			sc.dropClients()
			sc.addSteady(d, 2*s, job{tokens: 4, stream: true})
		}
		sc.addSingle(d, fmt.Sprint("a tool call that is buffered for ", silence), f.at, job{stream: true})
		call := &sc.jobs[len(sc.jobs)-1]
		call.tokens = pick(d, 0, 8, 8) + buffered
		call.toolCall = buffered
	case 8:
		j := pick(d, job{}, job{tokens: 24, repeats: true})
		j.stream = d.chance(50)
		sc.addSteady(d, 90*s, j)
		sc.clients[len(sc.clients)-1].name = "requests for empty or repeated answers"
	default:
		sc.drawWrongServers(d, f)
	}
}

func (sc *scenario) plant(f fault, kind string) {
	f.kind = kind
	sc.faults = append(sc.faults, f)
}

func (sc *scenario) dropClients() {
	sc.clients = nil
	sc.jobs = nil
}

// addSteady appends a light client that sends jobs like j until a time.
func (sc *scenario) addSteady(d dice, until time.Duration, j job) {
	c := client{name: "steady requests", key: "alice", site: d.IntN(len(sc.sites)), concurrency: 8, interval: 2 * s}
	sc.add(d, c, int(until/c.interval), j)
}

// drawBacklog gives servers that take one request at a time a backlog of 8 to 96 s.
func (sc *scenario) drawBacklog(d dice) {
	sc.engine.kind = serialServer
	sc.engine.seats = 1
	sc.engine.step = pick(d, s, s, 3*s)
	sc.dropClients()
	c := client{name: "embeddings", key: "alice", site: d.IntN(len(sc.sites))}
	c.concurrency = pick(d, 8, 16, 32) * len(sc.hosts)
	sc.add(d, c, 3*c.concurrency, job{tokens: 1, vector: true})
}

// drawWrongServers makes one server wrong, or all of them.
func (sc *scenario) drawWrongServers(d dice, f fault) {
	kind := pick(d, serverErrors, emptyAnswers, repeatedToken, slowdown)
	if kind == slowdown { // the usual clients would take hours
		sc.engine.step = pick(d, 50*ms, 100*ms)
		sc.dropClients()
	}
	sc.incurable = d.chance(30)
	lasts := 3 * time.Minute
	if sc.incurable {
		lasts = 8 * time.Minute
	}
	sc.addSteady(d, lasts, job{tokens: 16, stream: d.chance(50)})

	if d.chance(75) {
		sc.plant(f, kind)
		return
	}
	for f.server = range sc.hosts {
		sc.plant(f, kind)
	}
}
