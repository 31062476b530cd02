// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/check"
	"github.com/hastate/hastate/internal/testutil/chaos/mutant"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
	"github.com/hastate/hastate/internal/testutil/chaos/rig"
	"github.com/hastate/hastate/internal/testutil/chaos/serving"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// streamReport compares the clients' count of streams with the availability record.
type streamReport struct {
	Complete uint64            `json:"complete"`
	Failed   uint64            `json:"failed"`
	Reported *pb.RequestCounts `json:"reported"`
	// Scraped is what the nodes' metrics say, with an application gate.
	Scraped record.Outcomes `json:"scraped,omitzero"`
	// AtRisk is what Scraped and Reported may lack.
	AtRisk countsAtRisk `json:"at_risk,omitzero"`
}

// startStreams starts the clients of a chapter, if the run has gates.
func (r *run) startStreams(ctx context.Context) (await func(), stop func() []record.Stream) {
	if r.o.appGate { // as many clients as with a gate on each host
		return serving.Start(ctx, slices.Repeat([]string{r.stage.appGate}, r.o.nodes), nil, r.stage.rig.ClientKey())
	}
	var gates []string
	if r.o.gates {
		for _, h := range r.stage.rig.Hosts() {
			gates = append(gates, h.Gate())
		}
	}
	return serving.Start(ctx, gates, r.stage.tls, r.stage.rig.ClientKey())
}

// checkStreams judges what the clients of a chapter received.
func (r *run) checkStreams(ctx context.Context, streams []record.Stream) error {
	if !r.o.gates {
		return nil
	}
	leases, leaseErr := readAll[record.Lease](r.dir, "leases-*.jsonl")
	engines, engineErr := readAll[record.EngineEvent](r.dir, "engine-*.jsonl")
	if err := errors.Join(leaseErr, engineErr); err != nil {
		return err
	}
	r.add(slices.Concat(check.Streams(streams), check.Restarts(engines)))
	if len(engines) == 0 ||
		!slices.ContainsFunc(streams, func(s record.Stream) bool { return s.Error == "" && len(s.Tokens) > 0 }) {
		r.violate("proof", "no complete stream with stamped tokens, or no start of a model server, was recorded")
	}
	if r.o.init {
		r.add(slices.Concat(check.Survived(streams, r.history.faults), check.Balanced(streams)))
	} else {
		r.add(check.Fenced(streams, leases)) // a balanced route needs no lease
	}
	failures, err := record.NewFile[record.Stream](filepath.Join(r.dir, "records", "failed-streams.jsonl"))
	if err != nil {
		return err
	}
	for _, s := range streams {
		for _, t := range s.Tokens { // the gaps between tokens are the time without service
			r.history.requests = append(r.history.requests, record.Request{
				Group:  r.stage.groups[0],
				Call:   s.Call,
				Return: t.Received,
			})
		}
		if s.Error == "" {
			r.report.Streams.Complete++
			continue
		}
		r.report.Streams.Failed++
		r.judgeFailedStream(s)
		err = errors.Join(err, failures.Write(s))
	}
	if err := errors.Join(err, failures.Close()); err != nil {
		return err
	}
	if r.o.appGate {
		r.report.Streams.AtRisk, err = r.findCountsAtRisk()
		if err != nil {
			return err
		}
	}
	r.compareCounts(ctx)
	return nil
}

// judgeFailedStream requires that clients notice no gray fault, except a server's own errors.
func (r *run) judgeFailedStream(s record.Stream) {
	for _, f := range r.history.faults {
		if s.Call >= f.Began && s.Return <= f.Whole && f.Kind != serving.FailRequests &&
			slices.ContainsFunc(grayFaults(), func(gray fault) bool { return gray.kind == f.Kind }) {
			r.violate(mutant.Availability, "round %d (%s): a stream through %s failed: %s",
				f.Round, f.What, s.Gate, s.Error)
		}
	}
}

// compareCounts reads the availability record. It must match the clients' count in a run with only
// gray faults. Other faults take gates down, and a gate that is down counts nothing. An application
// gate stays up, so with one, the record and the metrics must match in any run.
func (r *run) compareCounts(ctx context.Context) {
	counts := &r.report.Streams
	seen := record.Outcomes{Complete: counts.Complete, Failed: counts.Failed}
	onlyGray := !slices.ContainsFunc(r.faults, func(f fault) bool { return f.family != grayFamily })
	judged := !r.broken() && (onlyGray || r.o.appGate)
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	var matches bool
	_ = retry.Poll(limited, 200*time.Millisecond, func() bool {
		err := r.stage.call(
			ctx,
			client.Repeatable,
			askTimeout,
			func(ctx context.Context, cc grpc.ClientConnInterface) error {
				resp, err := pb.NewAvailabilityServiceClient(cc).GetAvailability(ctx, &pb.GetAvailabilityRequest{
					Group: r.stage.groups[0],
				})
				counts.Reported = resp.GetRequests().GetCounts()
				return err
			},
		)
		got := counts.Reported
		recorded := record.Outcomes{Complete: got.GetServed(), Failed: got.GetFailed() + got.GetServerErrors()}
		counts.Scraped = r.scrapeOutcomes(ctx)
		matches = err == nil && accountsFor(recorded, seen, counts.AtRisk.Availability) &&
			(!r.o.appGate || accountsFor(counts.Scraped, seen, counts.AtRisk.Metrics))
		// While counts are missing, a report may still be on its way.
		settled := recorded == seen || time.Since(began) > 10*time.Second
		return !judged || matches && settled
	})
	if judged && !matches && ctx.Err() == nil {
		r.violate(
			"report",
			"clients counted %d complete and %d failed streams, but availability reports %v, and the metrics %+v",
			counts.Complete,
			counts.Failed,
			counts.Reported,
			counts.Scraped,
		)
	}
}

// watchGates returns a function that lists the gates that clients have lost since this call, and
// counts the nodes that have exited.
func (s *stage) watchGates() (lost func() ([]string, int)) {
	s.resets = nil
	before := map[*rig.Host]*proc.Process{}
	for _, h := range s.rig.Hosts() {
		if p := h.Node(); p != nil && p.Running() {
			before[h] = p
		}
	}
	return func() (gates []string, exited int) {
		for _, p := range before {
			if !p.Running() {
				exited++
			}
		}
		for _, h := range s.rig.Hosts() {
			if p := h.Node(); p == nil || p != before[h] || !p.Running() || slices.Contains(s.resets, h.Index()) {
				gates = append(gates, h.Gate())
			}
		}
		return gates, exited
	}
}

// gatesWhole returns an error unless the primary holds its lease and all standbys are eligible.
func (s *stage) gatesWhole(ctx context.Context, primary *rig.Host) error {
	for _, h := range s.members {
		url := "http://" + h.Web() + "/standby"
		if h == primary {
			url = "http://" + h.Web() + "/primary"
		}
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		resp, err := s.web.Do(req)
		if err != nil {
			return err
		}
		body, err := io.ReadAll(resp.Body)
		if errors.Join(err, resp.Body.Close()) != nil || resp.StatusCode != http.StatusOK {
			return fmt.Errorf("%s: %s: %s", url, resp.Status, body)
		}
	}
	return nil
}
