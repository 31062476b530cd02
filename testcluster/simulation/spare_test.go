// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// otherGroup shares the spare GPUs. It has no clients and no gates.
const otherGroup = "other"

// wakeTime is how long a sleeping spare takes to wake.
const wakeTime = s

// sparePlan is the part of a scenario about spares. They are its last servers, and each has a host
// and a GPU.
type sparePlan struct {
	count int
	start time.Duration
	// sleeps is set if the spares begin asleep, and go to sleep in place of stopping.
	sleeps bool
	// wakeFails makes a server of the clients' group exit at each wake-up.
	wakeFails bool
	// failedStarts is how many cold starts of each such server fail, each after failAfter.
	failedStarts int
	failAfter    time.Duration
	// otherNeed is what otherGroup needs from one time to another.
	otherNeed pb.SpareNeed
	from, to  time.Duration
}

// drawSpares adds spares to another situation.
func drawSpares(sc *scenario, d dice, f fault) {
	// A fatal request would crash the spares too, and a rollout would stop them. Any seed may get outages.
	unsuitable := func(other situation) bool {
		isLLM := other.kinds[0] == vllmServer || other.kinds[0] == chatServer
		return !isLLM || slices.Contains(
			[]string{"a request that crashes servers", "a failed link", "a rollout"}, other.name)
	}
	others := slices.DeleteFunc(slices.Concat(healthySituations, faultySituations), unsuitable)
	sc.drawSituation(d, pick(d, healthySituations[0], pick(d, others...)), f)

	if d.chance(60) {
		sc.hosts = sc.hosts[:1]
	}
	sc.sites[0].member = -1
	for i := range sc.faults {
		sc.faults[i].server %= len(sc.hosts)
	}
	if len(sc.faults) == 0 && d.chance(70) {
		sc.faults = []fault{{pick(d, crash, hangHost, hangHost), 0, f.at, pick(d, 20*s, 60*s, 120*s)}}
	}
	if sc.engine.slots <= 16 && d.chance(40) {
		c := client{name: "overload", key: "bob", concurrency: 2 * sc.engine.slots * len(sc.hosts)}
		sc.add(d, c, 3*c.concurrency, job{tokens: int(8 * s / sc.engine.step), stream: d.chance(50)})
	}
	c := client{name: "steady chats", key: "alice", concurrency: 1, pause: 5 * s}
	sc.add(d, c, 16, job{tokens: 12, stream: true})
	need := pick(
		d,
		0,
		pb.SpareNeed_SPARE_NEED_LOAD,
		pb.SpareNeed_SPARE_NEED_LOST_SERVER,
		pb.SpareNeed_SPARE_NEED_NO_SERVER,
	)
	sc.spares = sparePlan{
		count:     pick(d, 1, 1, 2),
		start:     pick(d, 2*s, 15*s, 45*s),
		otherNeed: need,
		from:      d.between(0, 70*s),
	}
	sc.spares.sleeps = d.chance(40)
	sc.spares.wakeFails = sc.spares.sleeps && d.chance(50)
	sc.spares.failedStarts = pick(d, 0, 0, 1, 2, 4)
	sc.spares.failAfter = d.between(100*ms, sc.spares.start)
	sc.spares.to, sc.hosts = sc.spares.from+90*s, slices.Clone(sc.hosts)
	for i := range sc.spares.count {
		sc.hosts = append(sc.hosts, 10+i)
	}
}

// withoutSpares returns the twin's scenario.
func (sc *scenario) withoutSpares() *scenario {
	twin := *sc
	twin.hosts = sc.hosts[:len(sc.hosts)-sc.spares.count]
	twin.spares.count = 0
	return &twin
}

// gpu stands in for the locks of a host, and counts the servers that use it.
type gpu struct {
	name   string
	holder *spareServer
	awake  int
}

// spareServer is what a real controller runs. cluster.state guards its fields.
type spareServer struct {
	adapter.Instance
	*cluster
	name, group string
	gpu         *gpu
	// node is nil in otherGroup.
	node         *node
	controller   *spare.Controller
	observer     *spare.Observer
	runs, joined bool
	// up is set once it has started, and record is what its node has told the cluster.
	up     bool
	record *pb.Instance
	// awake is set while its process uses the GPU.
	awake bool
	// failedStarts counts those so far.
	failedStarts int
}

func (p *spareServer) GPUs() (string, []string) { return "0", []string{p.gpu.name} }

func (p *spareServer) Occupancy() (holds, runs bool) {
	return get(p.cluster, &p.gpu.holder) == p, get(p.cluster, &p.runs)
}

func (p *spareServer) Acquire(ctx context.Context) error {
	return retry.Poll(ctx, 50*ms, func() (taken bool) {
		p.state.Lock()
		defer p.state.Unlock()
		taken = p.gpu.holder == nil
		if taken {
			p.gpu.holder = p
		}
		return taken
	})
}

func (p *spareServer) Load(ctx context.Context, _ *pb.ModelRef) error {
	takes := p.spares.start
	var fails, shared bool
	p.update(func() {
		switch {
		case p.runs && p.group == group && p.spares.wakeFails:
			takes = wakeTime
			fails = true
		case p.runs:
			takes = wakeTime
		case p.group == group && p.failedStarts < p.spares.failedStarts:
			takes = p.spares.failAfter
			fails = true
			p.failedStarts++
		}
		p.runs = true
		p.awake = true
		p.gpu.awake++
		shared = p.gpu.awake > 1
	})
	if shared {
		p.breaks(sharedGPU, noJob, "%s starts", p.name)
	}
	if err := retry.Sleep(ctx, takes); err != nil {
		return err
	}
	if fails {
		p.update(func() { p.runs = false })
		return errors.New("CUDA out of memory")
	}
	if p.node != nil {
		e := p.engines[p.node.server]
		e.change(func() { e.vacated = false })
		e.start(e.address.String())
	}
	p.update(func() { p.up = true })
	return nil
}

func (p *spareServer) Vacate(ctx context.Context, maySleep bool) error {
	if p.node != nil {
		p.engines[p.node.server].vacate()
	}
	p.update(func() { p.up = false })
	_ = retry.Sleep(ctx, s) // until its processes are gone
	p.update(func() {
		p.runs = p.runs && maySleep && p.spares.sleeps
		if p.awake {
			p.awake = false
			p.gpu.awake--
		}
		if p.gpu.holder == p {
			p.gpu.holder = nil
		}
	})
	return nil
}

// vacate stops a spare's server, which stays down until it is loaded again.
func (e *engine) vacate() {
	e.change(func() { e.vacated = true })
	e.stop()
}

func (p *spareServer) Watch(ctx context.Context, report func(adapter.Status)) error {
	for retry.Sleep(ctx, healthInterval) == nil {
		status := adapter.Status{State: pb.InstanceState_INSTANCE_STATE_DOWN}
		switch {
		case get(p.cluster, &p.runs) && !get(p.cluster, &p.awake):
			status.State = pb.InstanceState_INSTANCE_STATE_WARM
		case !get(p.cluster, &p.up):
		case p.node == nil:
			status.State = pb.InstanceState_INSTANCE_STATE_READY
		default:
			status = get(p.cluster, &p.node.status)
		}
		report(status)
	}
	return ctx.Err()
}

func (p *spareServer) setJoined(joined bool) {
	p.update(func() { p.joined = joined })
	if p.node != nil {
		e := p.engines[p.node.server]
		e.change(func() {
			e.draining = !joined
			e.since = time.Now()
		})
	}
}

func (p *spareServer) drain(ctx context.Context, hurry func() bool) error {
	if p.node != nil {
		e := p.engines[p.node.server]
		e.change(func() { e.draining = true })
		err := retry.Poll(ctx, 100*ms, func() bool { // a switchover
			primary, standbys := get(p.cluster, &p.primary), p.node.Standbys(group)
			if primary.Node == p.name && len(standbys) > 0 && !p.runsLeased() {
				p.update(func() {
					p.primary = routing.Primary{
						Node:   standbys[0],
						Holder: standbys[0],
						Epoch:  primary.Epoch + 1,
						Exists: true,
					}
				})
			}
			return primary.Node != p.name
		})
		if err == nil {
			err = get(p.cluster, &p.node.gate).Vacate(ctx, group, drainTimeout, hurry)
		}
		if err != nil {
			p.setJoined(true)
			return err
		}
	}
	p.setJoined(false)
	return nil
}

// runsLeased reports whether a switchover could cut one of its requests.
func (p *spareServer) runsLeased() bool {
	return p.node != nil && get(p.cluster, &p.node.gate).Running(group) > 0
}

// addSpares stops the engines of the spares, and gives each GPU a controller for each group.
func (c *cluster) addSpares() {
	for i := len(c.hosts) - c.spares.count; i < len(c.hosts); i++ {
		c.engines[i].vacate()
		n, shared := c.nodes[i], &gpu{name: fmt.Sprint("gpu", i)}
		n.spare = &spareServer{cluster: c, name: n.name, group: group, gpu: shared, node: n}
		n.spare.setJoined(false)
		c.spareServers = append(c.spareServers, n.spare, &spareServer{
			cluster: c,
			name:    n.name + "-other",
			group:   otherGroup,
			gpu:     shared,
		})
	}
	for _, p := range c.spareServers {
		p.observer = &spare.Observer{
			NodeID:  p.name,
			Group:   p.group,
			Cluster: p.look,
			Answers: c.answers,
			Canvass: c.canvass,
		}
		p.controller = spare.New(spare.Config{
			NodeID: p.name, Group: p.group, Instance: p, Process: p, View: p.observer.View,
			Join: func() { p.setJoined(true) }, Drain: p.drain, Logger: c.logger(p.name),
		})
		memory := spare.FirstMemory()
		memory.Starts.ColdStart = c.spares.start
		if c.spares.sleeps { // its trials have passed
			p.runs = true
			memory.Starts.WakeUp = wakeTime
			memory.Starts.TrialDue = false
		}
		p.controller.Restore(memory)
	}
}

func (c *cluster) runSpares() {
	for _, p := range c.spareServers {
		c.tasks.Go(func() { p.observer.Run(c.ctx, p.controller.Status) })
		c.tasks.Go(func() { p.controller.Run(c.ctx) })
		c.tasks.Go(func() {
			_ = p.controller.Watch(c.ctx, func(s adapter.Status) {
				old := get(c, &p.record)
				if !get(c, &c.noQuorum) && (old.GetState() != s.State || old.GetReason() != s.Reason) {
					c.note(noJob, "%s: %s", p.name, s.Reason)
					c.update(func() {
						p.record = &pb.Instance{Group: p.group, NodeId: p.name, State: s.State, Reason: s.Reason}
						p.record.Code = s.Code.Field()
						p.record.SpareState = s.SpareState
					})
				}
			})
		})
		c.tasks.Go(func() {
			for retry.Sleep(c.ctx, spare.ReportInterval) == nil {
				if p.group == group && c.queued() ||
					p.group == otherGroup && c.otherNeeds(pb.SpareNeed_SPARE_NEED_LOAD) {
					p.observer.NoteQueue()
				}
			}
		})
	}
}

func (r *run) otherNeeds(need pb.SpareNeed) bool {
	return r.spares.otherNeed == need && r.now() >= r.spares.from && r.now() < r.spares.to
}

// queued reports whether more requests are pending than run, while a server works.
func (c *cluster) queued() bool {
	running, pending := 0, 0
	for _, e := range c.engines {
		e.change(func() {
			for _, q := range e.running {
				if q.id != noJob {
					running++
				}
			}
		})
	}
	c.change(func() {
		for _, r := range c.results {
			pending += map[bool]int{true: 1}[r.pending]
		}
	})
	return running > 0 && pending > running
}

// expectsServer is what a node makes of the spares' records.
func (c *cluster) expectsServer() bool {
	return !get(c, &c.noQuorum) && slices.ContainsFunc(c.records(), func(record *pb.Instance) bool {
		warmsUp := condition.WarmsUp(record) && c.answers(record.GetNodeId())
		return record.GetGroup() == group && (warmsUp || spare.Expects(spare.StateOf(record)))
	})
}

func (p *spareServer) look() spare.Cluster {
	const ready = pb.InstanceState_INSTANCE_STATE_READY
	c := p.cluster
	known := spare.Cluster{Current: !get(c, &c.noQuorum), Primary: get(c, &c.primary).Node}
	if p.group == otherGroup {
		known.Primary = map[bool]string{true: "o2"}[c.answers("o2")]
	}
	known.Instances = []*pb.Instance{
		{Group: otherGroup, NodeId: "o1", State: ready},
		{Group: otherGroup, NodeId: "o2", State: ready},
	}
	known.Instances = append(known.Instances, c.records()...)
	return known
}

// records returns what the cluster knows about the servers and the spares of both groups.
func (c *cluster) records() (all []*pb.Instance) {
	for _, n := range c.nodes[:len(c.hosts)-c.spares.count] {
		all = append(all, get(c, &n.record))
	}
	for _, p := range c.spareServers {
		all = append(all, get(c, &p.record))
	}
	return slices.DeleteFunc(all, func(record *pb.Instance) bool { return record == nil })
}

func (c *cluster) answers(name string) (answers bool) {
	if n := c.find(name); n != nil {
		e := c.engines[n.server]
		e.change(func() { answers = !e.unreachable })
		return answers
	}
	none := c.otherNeeds(pb.SpareNeed_SPARE_NEED_NO_SERVER)
	lost := name == "o2" && none || name == "o1" && (none || c.otherNeeds(pb.SpareNeed_SPARE_NEED_LOST_SERVER))
	return !lost
}

func (c *cluster) canvass(ctx context.Context, name string, _ *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error) {
	if !c.answers(name) {
		<-ctx.Done()
		return nil, errors.New("no response")
	}
	r := &peerpb.CanvassResponse{State: pb.InstanceState_INSTANCE_STATE_READY}
	if i := slices.IndexFunc(c.spareServers, func(p *spareServer) bool { return p.name == name }); i >= 0 {
		r.Spare = c.spareServers[i].controller.Status()
	}
	if n := c.find(name); n != nil {
		status := get(c, &n.status)
		r.State = status.State
		r.Reason = status.Reason
		r.Code = status.Code.Field()
		r.RequestsRunning = status.InFlight
		if _, up := c.engines[n.server].read(); !up {
			r.Restarting = true
			r.LastStartMs = uint64(c.engine.restart.Milliseconds())
		}
	}
	return r, nil
}

func (c *cluster) servesOtherGroup() bool {
	return slices.ContainsFunc(c.spareServers, func(p *spareServer) bool {
		return p.group == otherGroup && get(c, &p.joined)
	})
}

// measureOtherGroup counts the time for which otherGroup has no server.
func (r *run) measureOtherGroup(a access) {
	for r.now() < r.spares.to && retry.Sleep(r.ctx, sampleInterval) == nil {
		if r.otherNeeds(pb.SpareNeed_SPARE_NEED_NO_SERVER) && !a.servesOtherGroup() {
			r.count(otherGroupWait, sampleInterval.Seconds())
		}
	}
}
