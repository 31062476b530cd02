// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"hash/maphash"
	"io"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/internal/primary/traffic"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// countsTraffic reports whether a request belongs in this gate's request counts.
func (g *Gate) countsTraffic(x *exchange) bool {
	return g.cfg.Traffic != nil && !x.peer && x.guest == nil && !x.HealthCheck
}

// countTraffic records a client request by what the client got.
func (g *Gate) countTraffic(x *exchange, code int, firstByte time.Time, broken bool) {
	if !g.countsTraffic(x) || x.slow.Load() || x.turnedAway {
		return
	}
	var outcome pb.RequestCounts
	var firstToken time.Duration
	switch responded := x.status != 0; {
	case !responded && code == codeGone && x.retries == 0 && !g.primaryLost(x):
		return
	case !responded && code >= codeGone, responded && broken:
		outcome.Failed = 1
	case !responded:
		return
	case code >= http.StatusInternalServerError:
		outcome.ServerErrors = 1
	default:
		outcome.Served = 1
		if x.retries > 0 || x.by.fallback != "" {
			outcome.Saved = 1
		}
		if x.RunsModel && code < http.StatusBadRequest && !firstByte.IsZero() {
			firstToken = max(1, firstByte.Sub(x.began))
		}
	}
	g.cfg.Traffic.Count(x.Group, &outcome, firstToken)
}

// primaryLost reports whether the primary that got a request is no longer known to serve.
func (g *Gate) primaryLost(x *exchange) bool {
	p := g.cfg.Cluster.Primary(x.Group)
	return x.at.epoch != 0 && (x.at.late() || p.Node == "" || p.Epoch != x.at.epoch)
}

var fingerprintSeed = maphash.MakeSeed()

// sample identifies a request and its client, to tell a failing server from bad requests.
type sample struct {
	server *traffic.Server
	client netip.Addr
	// readOnly is set if the request changes no state, so that it should succeed if it did before.
	readOnly bool
	io.ReadCloser
	// mu guards hash: the transport may still be reading the body when the response ends.
	mu   sync.Mutex
	hash maphash.Hash
}

// newSample starts to hash a request. It returns nil if the response would say nothing about a
// local model server: one whose engine has failed still responds to monitoring and tokenizes.
func (g *Gate) newSample(x *exchange, r *http.Request) *sample {
	if g.cfg.Traffic == nil || g.local[x.Group] == nil || x.SkipsEngine {
		return nil
	}
	s := &sample{
		server: g.cfg.Traffic.Server(x.Group), client: clientlimit.Address(r, g.cfg.TrustedProxies, x.trusted()),
		readOnly: x.RunsModel || r.Method == http.MethodGet,
	}
	s.hash.SetSeed(fingerprintSeed)
	h := r.Header
	maphash.WriteComparable(&s.hash, [...]string{
		r.Method, x.ServerPath, r.URL.RawQuery, h.Get("Content-Type"), h.Get("Content-Encoding"), h.Get("Accept"), h.Get("Authorization"), h.Get("Cookie"),
	})
	if b := x.body; s.readOnly && b != nil { // screening has read some or all of it
		_, _ = s.hash.Write(b.kept) // it never fails
		s.ReadCloser, b.src = io.NopCloser(b.src), s
	} else if s.readOnly && r.ContentLength != 0 && r.Body != nil {
		s.ReadCloser, r.Body = r.Body, s
	}
	return s
}

func (s *sample) Read(p []byte) (int, error) {
	n, err := s.ReadCloser.Read(p)
	s.mu.Lock()
	defer s.mu.Unlock()
	_, _ = s.hash.Write(p[:n]) // it never fails
	return n, err
}

// record notes how an attempt ended. s may be nil.
func (s *sample) record(epoch uint64, failed bool) {
	if s == nil {
		return
	}
	a := traffic.Attempt{Epoch: epoch, Client: s.client, Failed: failed}
	if s.readOnly {
		s.mu.Lock()
		a.Fingerprint = s.hash.Sum64()
		s.mu.Unlock()
	}
	s.server.Record(a)
}
