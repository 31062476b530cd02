// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// pacingRelay sits between a gate and a model server, for clients that cannot send stallingRelay's
// headers. It stalls or slows streams as its plan says, and changes no bytes.
type pacingRelay struct {
	*httptest.Server
	plan atomic.Pointer[relayPlan]
}

// relayPlan applies to the streams that start while it is set.
type relayPlan struct {
	// cut is a word after which streams stall. They fail when lost is closed.
	cut     string
	lost    chan struct{}
	stalled atomic.Int64
	// argumentDelay precedes each word of a tool call's arguments.
	argumentDelay time.Duration
	// continuedCalls counts the streams that begin inside those arguments.
	continuedCalls atomic.Int64
}

func newPacingRelay(t *testing.T, upstream string) *pacingRelay {
	target, err := url.Parse(upstream)
	if err != nil {
		t.Fatal(err)
	}
	r, proxy := &pacingRelay{}, httputil.NewSingleHostReverseProxy(target)
	proxy.Transport, proxy.ErrorLog = &http.Transport{DisableKeepAlives: true}, log.New(io.Discard, "", 0)
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	proxy.ModifyResponse = func(res *http.Response) error {
		plan := r.plan.Load()
		if plan != nil && strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream") {
			res.Body = &pacedStream{
				Closer: res.Body,
				lines:  bufio.NewReader(res.Body),
				plan:   plan,
				gone:   res.Request.Context().Done(),
				seen:   map[string]bool{},
			}
		}
		return nil
	}
	r.Server = httptest.NewServer(proxy)
	t.Cleanup(func() { _ = r.Config.Close() })
	return r
}

// pacedStream reads one event at a time.
type pacedStream struct {
	io.Closer
	lines *bufio.Reader
	plan  *relayPlan
	gone  <-chan struct{}
	event []byte
	atCut bool
	seen  map[string]bool
}

var argumentWord = regexp.MustCompile(`arg\d+`)

func (s *pacedStream) Read(p []byte) (int, error) {
	if len(s.event) == 0 {
		if err := s.next(); err != nil {
			return 0, err
		}
	}
	n := copy(p, s.event)
	s.event = s.event[n:]
	return n, nil
}

func (s *pacedStream) next() error {
	if s.atCut {
		s.plan.stalled.Add(1)
		select {
		case <-s.plan.lost:
		case <-s.gone:
		}
		return errors.New("the server was killed")
	}
	for !bytes.HasSuffix(s.event, []byte("\n\n")) {
		line, err := s.lines.ReadBytes('\n')
		s.event = append(s.event, line...)
		if err != nil && len(s.event) == 0 {
			return err
		}
		if err != nil {
			break
		}
	}
	text := strings.ToLower(string(s.event))
	s.atCut = s.plan.cut != "" && strings.Contains(text, s.plan.cut)
	for _, word := range argumentWord.FindAllString(text, -1) {
		if !s.seen[word] { // closing events repeat the arguments
			if len(s.seen) == 0 && word != "arg1" {
				s.plan.continuedCalls.Add(1)
			}
			s.seen[word] = true
			select {
			case <-time.After(s.plan.argumentDelay):
			case <-s.gone:
			}
		}
	}
	return nil
}
