// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// prober finds the primary as a load balancer does and asks its model server for tokens.
type prober struct {
	mu      sync.Mutex
	samples []probeSample
}

type probeSample struct {
	began, ended time.Time
	ok           bool
}

func (p *prober) run(ctx context.Context, hosts []*host) {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for ; ctx.Err() == nil; <-tick.C {
		began := time.Now()
		ok := slices.ContainsFunc(hosts, func(h *host) bool {
			role, err := h.probe(ctx, "/primary")
			if err != nil || !role.OK {
				return false
			}
			status, _, err := h.chat(ctx, role.Epoch)
			return err == nil && status == http.StatusOK
		})
		p.mu.Lock()
		p.samples = append(p.samples, probeSample{began, time.Now(), ok})
		p.mu.Unlock()
	}
}

// awaitSample waits for a probe with a result that began after a time.
func (p *prober) awaitSample(t *testing.T, ok bool, after time.Time) {
	t.Helper()
	eventually(t, fmt.Sprintf("a probe with success=%v", ok), func() error {
		p.mu.Lock()
		defer p.mu.Unlock()
		if !slices.ContainsFunc(p.samples, func(s probeSample) bool { return s.ok == ok && s.began.After(after) }) {
			return errors.New("none yet")
		}
		return nil
	})
}

// downtime returns the least and the most downtime in a period that the probes allow. Time that the
// prober spent waiting for a busy machine is in between.
func (p *prober) downtime(from, to time.Time) (least, most time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	most = to.Sub(from)
	for i := 1; i < len(p.samples); i++ {
		a, b := p.samples[i-1], p.samples[i]
		if a.began.Before(from) || b.ended.After(to) || b.ended.Sub(a.began) > election.Lan.Lease/2 {
			continue
		}
		switch step := b.began.Sub(a.began); {
		case a.ok && b.ok:
			most -= step
		case !a.ok && !b.ok:
			least += step
		}
	}
	return least, most
}

func TestAvailabilityAgreesWithAProber(t *testing.T) {
	c := newCluster(t, options{models: true})
	lease := election.Lan.Lease
	var p prober
	var probing sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	defer probing.Wait()
	defer cancel()
	probing.Go(func() { p.run(ctx, c.hosts) })
	first := time.Now()

	// A shorter loss of the quorum is reported as a lost node.
	long := 3*lease + state.ExpiryCheckMillis*time.Millisecond
	for _, outage := range []struct {
		name     string
		victims  func(primary *host) []*host
		noQuorum bool
	}{
		{"host killed", func(h *host) []*host { return []*host{h} }, false},
		{"quorum lost", func(h *host) []*host { return c.but(h) }, true},
		{"all nodes off", func(*host) []*host { return c.hosts }, true},
	} {
		from := time.Now()
		p.awaitSample(t, true, from)
		primary, epoch := c.serves()
		victims := outage.victims(primary)
		var processes []*proc.Process
		for _, h := range victims {
			processes = append(processes, h.node, h.model)
		}
		kill(t, processes...)
		if outage.noQuorum {
			p.awaitSample(t, false, time.Now()) // a surviving leader may log one more renewal until then
			p.awaitSample(t, false, time.Now().Add(long))
		} else {
			c.moved(primary, epoch)
		}
		for _, h := range victims {
			c.startModel(h)
			c.startNode(h)
		}
		c.serving(epoch)
		c.isWhole()
		p.awaitSample(t, true, time.Now())
		to := time.Now()

		r := c.agreedAvailability(from, to)
		reported := time.Duration(r.GetTotals().GetUnplannedDownMs()+r.GetTotals().GetPlannedDownMs()) *
			time.Millisecond
		least, most := p.downtime(from, to)
		t.Logf("%s: reported %v, probed %v to %v, lease %v: %v",
			outage.name, reported, least, most, lease, r.GetCauses())
		// A busy machine may add outages of its own.
		slack := lease * time.Duration(len(r.GetOutages()))
		if slack == 0 || reported < least-slack || reported > most+slack {
			t.Errorf("%s: the report disagrees with the prober: %v", outage.name, r)
		}
		if outage.noQuorum &&
			!slices.ContainsFunc(r.GetCauses(), func(c *pb.CauseTotal) bool {
				return c.GetCause() == pb.OutageCause_OUTAGE_CAUSE_NO_QUORUM
			}) {
			t.Errorf("%s: causes %v", outage.name, r.GetCauses())
		}
	}

	h := hactl{t: t, flags: []string{"--endpoints", c.hosts[0].grpc}}
	var r pb.GetAvailabilityResponse
	if err := protojson.Unmarshal([]byte(h.ok("availability", "--since", "1h", "-o", "json")), &r); err != nil {
		t.Fatal(err)
	}
	if r.GetTotals().GetUnplannedOutages() < 3 ||
		r.GetTotals().GetUnknownMs() < uint64((time.Hour-time.Since(first)-3*patience).Milliseconds()) {
		t.Errorf("the last hour: %v", &r)
	}
	h.says([]string{"MTTR:", "no_quorum", "exceeded by"}, "availability", "--objective", "99.9")
	t.Log("\n" + h.ok("availability", "--since", "1d", "--objective", "99.9", "-o", "wide"))
	h.fails(2, []string{"--objective 100"}, "availability", "--objective", "100")
	all, _ := h.json("history", "--since", "1h")["transitions"].([]any)
	later, _ := h.json("history", "--since",
		first.Add(time.Millisecond).Format(time.RFC3339Nano))["transitions"].([]any)
	if len(later) < 3 || len(later) >= len(all) {
		t.Errorf("history has %d transitions, and %d since the first primary served", len(all), len(later))
	}
}

// agreedAvailability returns the report on a period once it is complete and the same at every node.
func (c *cluster) agreedAvailability(from, to time.Time) (first *pb.GetAvailabilityResponse) {
	c.t.Helper()
	req := &pb.GetAvailabilityRequest{SinceUnixMs: from.UnixMilli(), UntilUnixMs: to.UnixMilli()}
	eventually(c.t, "the same report at every node", func() error {
		for i, h := range c.hosts {
			r, err := pb.NewAvailabilityServiceClient(h.conn).GetAvailability(within(c.t), req)
			if err != nil {
				return err
			}
			r.Header = nil
			if i == 0 {
				first = r
			}
			if r.GetUntilUnixMs() != req.GetUntilUnixMs() || !proto.Equal(r, first) {
				return fmt.Errorf("%s reports %v, the first node %v", h.id, r, first)
			}
		}
		return nil
	})
	return first
}
