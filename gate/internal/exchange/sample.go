// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"hash/maphash"
	"io"
	"net/http"
	"net/netip"
	"sync"

	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/internal/primary/traffic"
)

var fingerprintSeed = maphash.MakeSeed()

// Sample identifies a request and its client, to tell a failing server from bad requests.
type Sample struct {
	server *traffic.Server
	client netip.Addr
	// readOnly is set if the request changes no state, so that it should succeed if it did before.
	readOnly bool
	io.ReadCloser
	// mu guards hash: the transport may still be reading the body when the response ends.
	mu   sync.Mutex
	hash maphash.Hash
}

// BeginSample starts to hash a request that may reach a local server.
func (x *Exchange) BeginSample(server *traffic.Server, r *http.Request) {
	s := &Sample{
		server:   server,
		client:   clientlimit.Address(r, x.Config.TrustedProxies, x.Trusted()),
		readOnly: x.Info.RunsModel || r.Method == http.MethodGet,
	}
	s.hash.SetSeed(fingerprintSeed)
	h := r.Header
	maphash.WriteComparable(&s.hash, [...]string{
		r.Method, x.Info.ServerPath, r.URL.RawQuery, h.Get("Content-Type"), h.Get("Content-Encoding"), h.Get("Accept"),
		h.Get("Authorization"), h.Get("Cookie"),
	})
	if b := x.Body; s.readOnly && b != nil { // the checks have read some or all of it
		_, _ = s.hash.Write(b.Kept) // it never fails
		s.ReadCloser = io.NopCloser(b.Source)
		b.Source = s
	} else if s.readOnly && r.ContentLength != 0 && r.Body != nil {
		s.ReadCloser = r.Body
		r.Body = s
	}
	x.Sample = s
}

func (s *Sample) Read(p []byte) (int, error) {
	n, err := s.ReadCloser.Read(p)
	s.mu.Lock()
	defer s.mu.Unlock()
	_, _ = s.hash.Write(p[:n]) // it never fails
	return n, err
}

// Record notes how an attempt ended. s may be nil.
func (s *Sample) Record(epoch uint64, failed bool) {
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
