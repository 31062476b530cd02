// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/answers"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/traffic"
)

// A second server shows what an answer should have been. So an answer that no working model gives is
// tried on one other server, and the servers' gates are told if that does better.

var errUnusable = errors.New("the model server's answer is empty or garbled")

// screenDocument fails an attempt whose whole response is unusable, if another server can be asked.
func (c *call) screenDocument(dest target, res *http.Response) *protocol.Failure {
	body, buffered := res.Body.(*bufferedBody)
	if !buffered || !body.whole || !dest.balanced || c.Info.RendersOnly || c.resuming() {
		return nil
	}
	judge := answers.New(c.Info.Endpoint, res)
	if judge == nil {
		return nil
	}
	verdict, _ := judge.Read(body.head.Bytes(), true)
	if !verdict.IsUnusable() || !c.retriesUnusable(dest) {
		return nil
	}
	c.visit.Judged(verdict) // only for the local server: another gate has judged the response itself
	return protocol.Unavailable(errUnusable.Error())
}

// retriesUnusable reports whether another server gets the request after an unusable answer. Otherwise
// the client gets that answer.
func (c *call) retriesUnusable(dest target) bool {
	c.gotUnusable = !c.canRetryUnusable(dest)
	if c.gotUnusable {
		return false
	}
	node := dest.name(c.Config.Node)
	c.balancing.Skip(node)
	c.hasRetriedUnusable = true
	c.noteOutdone(node)
	return true
}

func (c *call) canRetryUnusable(dest target) bool {
	return !c.hasRetriedUnusable && c.balancing.CanLeave(dest.name(c.Config.Node))
}

// screenStream has a resumable stream end like a lost one if its beginning is unusable, before the
// client has any of that.
func (c *call) screenStream(dest target, res *http.Response, stream *resumable) {
	if stream == nil || !dest.balanced || c.Info.RendersOnly || stream.splicer.Delivered() {
		return
	}
	if judge := answers.New(c.Info.Endpoint, res); judge != nil {
		exchange.SetReader(res, &screenedStream{source: res.Body, judge: judge, call: c, dest: dest})
	}
}

// screenedStream holds a stream back only while all of its text is one repeated mark, and another server
// could be asked.
type screenedStream struct {
	source io.Reader
	call   *call
	dest   target
	// judge is nil once it is done.
	judge *answers.Judge
	// hasOutput is set once text has passed, after which it is too late for another server.
	hasOutput bool
	held      bytes.Buffer
	// err follows what is held.
	err error
}

// Read implements io.Reader.
func (s *screenedStream) Read(p []byte) (int, error) {
	for s.held.Len() == 0 || s.mustHold() {
		if s.err != nil {
			return 0, s.err
		}
		if s.judge == nil {
			return s.source.Read(p)
		}
		s.readAndJudge(p)
	}
	s.hasOutput = s.hasOutput || (s.judge != nil && s.judge.HasText())
	return s.held.Read(p)
}

func (s *screenedStream) mustHold() bool {
	isUndecided := s.err == nil && s.judge != nil && !s.hasOutput
	return isUndecided && s.judge.LooksGarbled() && s.call.canRetryUnusable(s.dest)
}

// readAndJudge reads once from the server into held, by way of scratch.
func (s *screenedStream) readAndJudge(scratch []byte) {
	var n int
	n, s.err = s.source.Read(scratch)
	s.held.Write(scratch[:n])
	verdict, done := s.judge.Read(scratch[:n], errors.Is(s.err, io.EOF))
	if !done {
		return
	}
	s.judge = nil

	switch {
	case !verdict.IsUnusable():
	case s.hasOutput:
		s.call.gotUnusable = true
	case s.call.retriesUnusable(s.dest):
		s.held.Reset()
		s.err = errUnusable
	}
}

// noteOutdone records a server that has answered the request with an error, or unusably.
func (c *call) noteOutdone(node string) {
	if !slices.Contains(c.outdone, node) {
		c.outdone = append(c.outdone, node)
	}
}

// reportComparison tells the gates of the servers that have failed the request, if another has served it
// well. That one's gate is told too, unless the request only hung.
func (c *call) reportComparison(outcome exchange.Outcome) {
	isServed := outcome.Ending.Outcome == traffic.Served && outcome.Code/100 == 2 && !c.gotUnusable
	winner := c.servedBy.name(c.Config.Node)
	if !isServed || !c.servedBy.balanced || slices.Contains(c.outdone, winner) {
		return
	}
	for _, node := range c.outdone {
		c.tell(node, false)
	}
	if len(c.outdone) > 0 {
		c.tell(winner, true)
	}
	if c.hungAt != "" && c.hungAt != winner {
		c.tell(c.hungAt, false)
	}
}

// tell sends a protocol.Comparison in the background. If that is lost, the next failure brings another.
func (c *call) tell(node string, won bool) {
	gate := c.gate
	news := protocol.Comparison{Digest: c.Digest, Won: won, Took: time.Since(c.attempt.Began())}
	if node == gate.cfg.Node {
		gate.serverSide.Server(c.Group).NoteComparison(news)
		return
	}
	channel := gate.cfg.Peers.Endpoint(node, c.Group, protocol.HeaderComparison, news.Encode())
	gate.background.Go(func() {
		_, _, _ = channel.Do(context.Background(), protocol.ReportTimeout, http.MethodGet, "/", nil)
	})
}
