// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"hash/maphash"
	"io"
	"net/http"
	"net/netip"
	"sync"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/clientlimit"
)

var fingerprintSeed = maphash.MakeSeed()

// Sample identifies a request and its client, to tell a failing server from bad requests.
type Sample struct {
	client netip.Addr
	// readOnly is set if the request changes no state, so that it should succeed if it did before.
	readOnly bool
	// ReadCloser is the unread part of the request body, which Read adds to the hash.
	io.ReadCloser

	// mu guards hash: the transport may still be reading the body when the response ends.
	mu sync.Mutex
	// hash is the fingerprint of the request so far.
	hash maphash.Hash
}

// BeginSample sets e.Sample for a request that may reach a local server, and starts to compute the
// request's fingerprint.
func (e *Exchange) BeginSample(req *http.Request) {
	sample := &Sample{
		client:   clientlimit.Address(req, e.Config.TrustedProxies, e.Trusted()),
		readOnly: e.Info.RunsModel || req.Method == http.MethodGet,
	}
	sample.hash.SetSeed(fingerprintSeed)
	maphash.WriteComparable(&sample.hash, [...]string{
		req.Method,
		e.Info.ServerPath,
		req.URL.RawQuery,
		req.Header.Get("Content-Type"),
		req.Header.Get("Content-Encoding"),
		req.Header.Get("Accept"),
		req.Header.Get("Authorization"),
		req.Header.Get("Cookie"),
	})
	if sample.readOnly {
		sample.hashBody(e.Body, req)
	}
	e.Sample = sample
}

// hashBody adds the request body to the fingerprint: at once what has been read already, and the
// rest as it passes through Sample.Read. buffered is nil unless the checks have read some or all of
// the body.
func (s *Sample) hashBody(buffered *buffer.Body, req *http.Request) {
	if buffered != nil {
		buffered.Fingerprint(&s.hash)
		s.ReadCloser = io.NopCloser(buffered.Source)
		buffered.Source = s
		return
	}
	if req.ContentLength != 0 && req.Body != nil {
		s.ReadCloser = req.Body
		req.Body = s
	}
}

// Read reads from the request body, and adds the bytes to the fingerprint.
func (s *Sample) Read(p []byte) (int, error) {
	n, err := s.ReadCloser.Read(p)
	s.mu.Lock()
	defer s.mu.Unlock()
	_, _ = s.hash.Write(p[:n]) // it never fails
	return n, err
}

// Identity says which request a Sample is of.
type Identity struct {
	Client netip.Addr
	// Fingerprint is equal for equal requests that change no state. It is 0 for other requests.
	Fingerprint uint64
}

// Identity returns that of the request, as far as it has been read. s may be nil.
func (s *Sample) Identity() Identity {
	if s == nil {
		return Identity{}
	}
	identity := Identity{Client: s.client}
	if s.readOnly {
		s.mu.Lock()
		defer s.mu.Unlock()
		identity.Fingerprint = s.hash.Sum64()
	}
	return identity
}
