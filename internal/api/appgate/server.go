// SPDX-License-Identifier: Apache-2.0

// Package appgate connects application gates, which "hanode gate" runs, to the members of a
// cluster. Server is a member's side, and Run is the gate's.
package appgate

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math"
	"net"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxQueues bounds the groups that status keeps for one gate.
	maxQueues = 128
	// longPoll is how long GetRoutes waits for a change.
	longPoll = time.Second
	// maxTableAge is when a table is built again although no change is known, for the parts that
	// nothing announces, such as the options of API keys.
	maxTableAge = 500 * time.Millisecond
	// timePerMember spaces out the tables of a cluster that keeps changing, so that building a larger
	// one takes the same share of the time.
	timePerMember = 6 * time.Millisecond
	// passLife is how long a gate can go on without reaching any member's API. It also bounds the
	// passes of a certificate whose CA is no longer trusted.
	passLife = 24 * time.Hour

	// reportInterval is how often a gate reports.
	reportInterval = 2 * time.Second
	// maxListed bounds the gates of one certificate that a member lists, and maxCount each count in
	// a report.
	maxListed, maxCount = 256, 1 << 24
	maxText             = 128
)

// Server implements peerpb.AppGateServiceServer.
type Server struct {
	peerpb.UnimplementedAppGateServiceServer
	// Table returns nil if the node has no gate. Members returns the addresses of all members.
	Table   func() *proxy.AppTable
	Members func() []string
	// Urgent summarizes what gates must learn at once, such as the primaries. It is much cheaper
	// than Table.
	Urgent func() string
	// Changed returns a channel that is closed at the next change of a group or an instance.
	Changed func() <-chan struct{}
	// Traffic gets the counts of the groups for which Exists is true.
	Traffic *traffic.Meter
	Exists  func(group string) bool

	// mu guards the fields below.
	mu     sync.Mutex
	cached snapshot
	// gates are the latest reports, by certificate and ID.
	gates   map[string]map[string]report
	counted countedReports
}

// snapshot is shared by all callers.
type snapshot struct {
	at      time.Time
	table   *proxy.AppTable
	members []string
	digest  string
	urgent  string
	// changed is closed once the table may be outdated.
	changed <-chan struct{}
}

// isDue reports whether the table has to be built again.
func (s snapshot) isDue() bool {
	minAge := timePerMember * time.Duration(len(s.members))
	select {
	case <-s.changed:
		return time.Since(s.at) >= minAge
	default:
		return time.Since(s.at) >= max(minAge, maxTableAge)
	}
}

func (s *Server) snapshot() snapshot {
	s.mu.Lock()
	defer s.mu.Unlock()
	changed := s.Changed()
	if urgent := s.Urgent(); urgent != s.cached.urgent || s.cached.isDue() {
		s.cached = snapshot{at: time.Now(), table: s.Table(), members: s.Members(), urgent: urgent, changed: changed}
		digest := sha256.New()
		_ = json.NewEncoder(digest).Encode([]any{s.cached.table, s.cached.members}) // GetRoutes reports the error
		s.cached.digest = fmt.Sprintf("%.16x", digest.Sum(nil))
	}
	return s.cached
}

// certificate returns the caller's certificate ID and when it expires. Both are zero without TLS.
func certificate(ctx context.Context) (id string, expires time.Time) {
	if c := rpc.CallerOf(ctx); c != nil && len(c.State.PeerCertificates) > 0 {
		return c.Principal().CertID, c.State.PeerCertificates[0].NotAfter
	}
	return "", time.Time{}
}

// GetRoutes implements peerpb.AppGateServiceServer.
func (s *Server) GetRoutes(ctx context.Context, req *peerpb.GetRoutesRequest) (*peerpb.GetRoutesResponse, error) {
	id, notAfter := certificate(ctx)
	expires := time.Now().Truncate(time.Hour).Add(passLife)
	if id != "" && notAfter.Before(expires) {
		expires = notAfter
	}

	// Wait for another version. A primary becomes overdue by the clock, so no event alone would do.
	ctx, cancel := context.WithTimeout(ctx, clock.InAligned(longPoll))
	defer cancel()
	var now snapshot
	res := &peerpb.GetRoutesResponse{}
	for {
		changed := s.Changed()
		now = s.snapshot()
		res.Version = now.digest + "-" + strconv.FormatInt(expires.Unix(), 10) + id
		if res.GetVersion() != req.GetKnownVersion() {
			break
		}
		if retry.SleepOrWake(ctx, clock.AfterAligned(0, clock.AlignStep), changed) != nil {
			return res, nil
		}
	}

	var err error
	res.Members = now.members
	if now.table != nil {
		res.Table, err = json.Marshal(now.table.WithPasses(id, expires))
	}
	return res, err
}

// ReportAppGate implements peerpb.AppGateServiceServer.
func (s *Server) ReportAppGate(
	ctx context.Context,
	req *peerpb.ReportAppGateRequest,
) (*peerpb.ReportAppGateResponse, error) {
	for _, c := range req.GetCounts() {
		if max(c.GetServed(), c.GetFailed(), c.GetServerErrors()) > maxCount || c.GetSaved() > c.GetServed() {
			return nil, fmt.Errorf(
				"%w: a report has at most %d requests of each kind, and no more saved than served ones",
				hastate.ErrInvalid, maxCount,
			)
		}
	}
	said := req.GetGate()
	status := &pb.AppGateStatus{
		Id:      input.Clean(said.GetId(), maxText),
		Name:    input.Clean(said.GetName(), maxText),
		Version: input.Clean(said.GetVersion(), maxText),
		Traffic: s.boundedTraffic(said.GetTraffic()),
		Running: said.GetRunning(),
		Left:    req.GetStopped(),

		UptimeMs: min(req.GetSequence(), math.MaxUint32) * clock.Millis(reportInterval),
	}
	if from, ok := peer.FromContext(ctx); ok {
		status.Address, _, _ = net.SplitHostPort(from.Addr.String())
	}
	if id, expires := certificate(ctx); id != "" {
		status.CertificateId = id
		status.CertificateExpiresUnixMs = expires.UnixMilli()
	}

	// An older gate is listed too, so that status can warn of it.
	if !req.GetResent() {
		s.record(status)
	}
	if err := feature.CheckVersion("this gate", status.GetVersion()); err != nil {
		return nil, fmt.Errorf("%w: %w", hastate.ErrPrecondition, err)
	}
	s.count(status, req)
	return &peerpb.ReportAppGateResponse{}, nil
}
