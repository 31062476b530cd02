// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bytes"
	"cmp"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/servers"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// slots is the state with which the local server admits and measures balanced requests from all
// gates.
type slots struct {
	// cordoned and withdrawn count the calls of Cordon and Withdraw that are in effect.
	cordoned, withdrawn atomic.Int64
	// probeWanted wakes probeLoad.
	probeWanted chan struct{}

	// mu guards the fields below, and serializes admissions.
	mu       sync.Mutex
	meter    balance.Meter
	overflow balance.Overflow
	window   balance.Window
	stall    balance.Stall
	// oneStep is the rate of responses that take a single batch, such as embeddings.
	oneStep balance.Rate
	// senders are the gates that have sent requests.
	senders balance.Clients
	// mixed is when it last had requests for several models.
	mixed time.Time
}

const (
	// mixedMemory is how long a server's counts may still include requests for another model.
	mixedMemory = 5 * time.Second
	// stepTime is how early a request must reach vLLM or SGLang so that it does not miss their next
	// batch.
	stepTime = 400 * time.Millisecond
)

// queueShowsLimit reports whether a queue at the server means that it is full. A request that waits
// for an adapter is in the queue too, and others pass it. It needs mu.
func (s *slots) queueShowsLimit(now time.Time) bool { return now.Sub(s.mixed) > mixedMemory }

func newSlots(in Instance) slots {
	if in.Capacity > 0 || servers.Of(in.Kind).Capacity.LoadPath == "" {
		return slots{}
	}
	return slots{probeWanted: make(chan struct{}, 1), window: balance.SlowStart()}
}

// demoting reports whether a demotion that would end the server's requests is in progress.
func (b *Server) demoting() bool {
	return !b.SurvivesDemotion && b.Available != nil && !b.Available()
}

// Report describes the local server. b may be nil.
func (b *Server) Report() balance.Report {
	if b == nil {
		return balance.Report{}
	}
	now := time.Now()
	status := b.status()
	r := balance.Report{
		Running:       b.Count().Load(),
		Capacity:      b.capacity(),
		Weight:        cmp.Or(b.Weight, 1),
		StoresNothing: b.storesNothing.Load(),
	}
	r.Draining = b.demoting() || status.Isolated || b.slots.withdrawn.Load() > 0
	r.Accepting = b.Ready() && !r.Draining && b.slots.cordoned.Load() == 0
	b.describe(&r)
	b.slots.mu.Lock()
	defer b.slots.mu.Unlock()
	r.Pace = b.slots.meter.Pace(now)
	r.Window = cmp.Or(b.Capacity, int(b.reportedCapacity.Load()))
	r.Stalled = b.stalled(now, status, 0)
	r.Shared = b.slots.senders.Besides(exchange.LocalGate, now)
	kind := servers.Of(b.Kind).Capacity
	fixed := b.Capacity > 0 || r.Window > 0 && kind.Fixed
	if learned := b.slots.window.Size; !b.slots.queueShowsLimit(now) && (!fixed || kind.LoadPath != "") {
		r.Capacity = 0
		r.Window = 0
		r.Mixed = true
	} else if !fixed && learned > 0 && (r.Window == 0 || learned < r.Window) {
		r.Window = learned
		r.Learned = true
	} else if r.Window > 0 && kind.LoadPath != "" {
		r.Window += min(r.Window, int(b.slots.oneStep.PerSecond(now)*stepTime.Seconds()))
	}
	return r
}

// revertingPenalty divides the weight of a server whose version is being rolled back.
const revertingPenalty = 8

// describe adds to a report what the server can serve.
func (b *Server) describe(r *balance.Report) {
	if offer := b.offer.Load(); offer != nil {
		r.Offer = *offer
	}
	s := b.status()
	r.Incoming = s.Incoming
	if s.Reverting {
		r.Weight /= revertingPenalty
	}
}

// stalled reports whether the engine has stopped. waited is the longest wait of a request. It needs
// slots.mu.
func (b *Server) stalled(now time.Time, s InstanceStatus, waited time.Duration) bool {
	if s.Failed {
		s.Steps = 0
	}
	return b.slots.stall.Observe(now, balance.Work{
		Steps:  s.Steps,
		Parts:  b.parts.Load(),
		Busy:   s.Running+s.Queued > 0,
		Still:  s.Still,
		Waited: waited,
	})
}

// ReportTo is Report with the part of the load that a gate has sent. b may be nil.
func (b *Server) ReportTo(gate string) balance.Report {
	r := b.Report()
	if b != nil {
		r.Running, r.Own, r.Others = b.loadFrom(gate)
		r.Shared = b.sharedWith(gate)
	}
	return r
}

// sharedWith reports whether any other gate than that one has sent requests lately.
func (b *Server) sharedWith(gate string) bool {
	b.slots.mu.Lock()
	defer b.slots.mu.Unlock()
	return b.slots.senders.Besides(gate, time.Now())
}

// loadFrom counts the requests that use the server's capacity, those of them from a gate, and the
// other gates that have some. All requests under the lease or from older gates count as one gate's.
func (b *Server) loadFrom(gate string) (all, own, others int) {
	byGate := map[string]int{}
	for _, a := range b.g.cfg.Attempts.At(b.key()) {
		switch kind := a.Kind(); {
		case kind == attempts.Leased:
			byGate[""]++
		case kind == attempts.Unleased, !a.Slot:
			continue
		default:
			byGate[a.Request.SenderName()]++
		}
		all++
	}
	own = byGate[gate]
	delete(byGate, gate)
	return all, own, len(byGate)
}

// observeWork updates the stall detector and the window from the running attempts.
func (b *Server) observeWork(running []*exchange.Attempt, now time.Time) {
	status := b.status()
	model := ""
	mixed := false
	waited := time.Duration(0)
	for _, a := range running {
		if x := a.Request; x.Info.RunsModel {
			model = cmp.Or(model, x.Info.ModelName)
			mixed = mixed || x.Info.ModelName != model && x.Info.ModelName != ""
			since := a.WaitingSince()
			if since != 0 && a.Kind() == attempts.Balanced && (!status.Coarse || x.Info.Streams && x.Answered.Load()) {
				waited = max(waited, now.Sub(time.Unix(0, since)))
			}
		}
	}
	b.slots.mu.Lock()
	b.stalled(now, status, waited)
	if mixed {
		b.slots.mixed = now
	}
	b.slots.mu.Unlock()
	b.observe(now)
}

// observe updates the server's window.
func (b *Server) observe(now time.Time) {
	status := b.status()
	b.slots.mu.Lock()
	defer b.slots.mu.Unlock()
	if !b.slots.queueShowsLimit(now) {
		return
	}
	count := b.Count()
	b.slots.window.Observe(now, status.Running, status.Queued, count.Load())
	if count.Slots > 0 && b.slots.window.WantsProbe(count.Load()) {
		retry.Wake(b.slots.probeWanted)
	}
}

// admits reports whether the server has room for a gate's request. It needs slots.mu.
func (b *Server) admits(gate string, p *protocol.Placement, running int) bool {
	if !p.Waited {
		return b.slots.overflow.Admit(p.Conversation, running, p.Limit)
	}
	if p.Limit == 0 || running < p.Limit {
		return true
	}
	_, own, others := b.loadFrom(gate)
	return balance.BelowShare(own, others, p.Limit)
}

// LimitApp keeps an application gate's request from passing those that wait at other gates. mixed
// reports whether the pool has adapters, and so no windows. mixed is nil without a pool. b may be
// nil.
func (b *Server) LimitApp(x *exchange.Exchange, mixed func() bool) *protocol.Failure {
	report := b.Report()
	p := x.From.Placement
	if report.Window > 0 &&
		mixed != nil &&
		p != nil &&
		(report.Learned && !b.sharedWith(x.From.Origin) || report.Running >= report.Window && mixed()) {
		report.Window = 0
	}
	if p == nil { // it belongs to a request that has a place already
		p = new(protocol.Placement)
		if b != nil {
			p.Model = b.status().Model
		}
	} else if report.Window > 0 && p.Limit <= 0 {
		p.Limit = report.Window
	}
	p.Gate = x.From.Origin
	x.From.Placement = p
	// Each gate gets its share of a full server, and an application gate can pose as many.
	if x.NeedsSlot() && report.Window > 0 && report.Running >= report.Ceiling() {
		return protocol.Refuse(protocol.RefusedFull, protocol.ReasonFull)
	}
	return nil
}

// Load describes the server for status.
func (b *Server) Load(member bool) *pb.ServerLoad {
	sent := b.Count().Load()
	report := b.Report()
	waiting := waitingOf(sent, b.status())
	return &pb.ServerLoad{
		Running:  uint32(sent - waiting),
		Waiting:  uint32(waiting),
		Requests: b.recent.Sum(),
		InPool:   member && report.Accepting && !report.Stalled,
	}
}

// waitingOf estimates how many of the requests at a server wait there. The server's own figures are
// as old as its last health check, and requests that have ended since then have made room.
func waitingOf(sent int, last InstanceStatus) int {
	return max(0, min(last.Queued, sent-max(1, last.Running)))
}

// measure records the server's pace from a response.
func (v *Visit) measure(res *http.Response) {
	s := &v.b.slots
	info := &v.x.Info
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if res.StatusCode == http.StatusInternalServerError && !v.badInput {
		s.meter.Failures.Add(now, 0)
	}
	if res.StatusCode != http.StatusOK {
		return
	}
	s.meter.Failures = nil
	if info.Generates && info.Dialect.Frames(res) {
		exchange.SetReader(res, &pacedStream{Reader: res.Body, slots: s})
	} else if !v.began.IsZero() {
		s.meter.Responses.Add(now, now.Sub(v.began))
	}
	if !info.Generates {
		s.oneStep = s.oneStep.Add(now)
	}
}

// pacedStream measures the wait for a stream's events. The time of a slow client does not count.
type pacedStream struct {
	io.Reader
	slots   *slots
	waited  time.Duration
	longest time.Duration
	events  int
}

func (p *pacedStream) Read(buffer []byte) (int, error) {
	const minEvents, maxEvents = 8, 64 // per sample
	began := time.Now()
	n, err := p.Reader.Read(buffer)
	wait := time.Since(began)
	p.waited += wait
	p.longest = max(p.longest, wait)
	p.events += bytes.Count(buffer[:n], []byte("}\n"))
	if p.events >= maxEvents || p.events >= minEvents && err != nil {
		p.slots.mu.Lock()
		defer p.slots.mu.Unlock()
		// The longest wait is for the queue and the prompt.
		p.slots.meter.Events.Add(time.Now(), (p.waited-p.longest)/time.Duration(p.events-1))
		p.waited = 0
		p.longest = 0
		p.events = 0
	}
	return n, err
}
