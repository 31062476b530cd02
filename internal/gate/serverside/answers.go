// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/answers"
	"github.com/hastate/hastate/internal/gate/exchange"
)

const (
	// minTimedTokens is the length from which an answer's time says more about the server's pace
	// than about its prompt.
	minTimedTokens = 8
	// maxPromptBytes is how much of a prompt a server reads in about the time of one token.
	maxPromptBytes = 100
)

// watchAnswer has an answer judged as it passes. Only the result is kept, and a bad one only makes the
// health checks test the server.
func (v *Visit) watchAnswer(res *http.Response) {
	judge := answers.New(v.request.Info.Endpoint, res)
	if judge == nil || v.request.Info.RendersOnly {
		return
	}
	reader := &answerReader{Reader: res.Body, visit: v, judge: judge}
	if v.startedAtOnce && !judge.ReadsStream() {
		reader.took = time.Since(v.began)
	}
	exchange.SetReader(res, reader)
}

// Judged records the verdict on the server's response. v may be nil.
func (v *Visit) Judged(verdict answers.Verdict) {
	if v == nil {
		return
	}
	if verdict.Failed {
		v.count(attemptResult{failed: true, conclusive: true})
	}
	if verdict.IsUnusable() {
		v.noteFailure(notHung)
	}
	if verdict.Answer != nil {
		v.server.noteAnswer(*verdict.Answer, v.attempt.Began(), v.request.Info.ModelName)
	}
}

// noteAnswer counts an answer that is good, or that a broken server would give. asked is when its
// request for the model came.
func (s *Server) noteAnswer(answer evidence.Answer, asked time.Time, model string) {
	if answer.Defect() != "" {
		s.badAnswers.addWrong(asked, model, answer.IsVoid)
		return
	}
	if !s.suspectsAnother(model) {
		s.badAnswers.addGood(asked)
	}
	if answer.Varied() {
		s.goodAnswers.Add(1)
		s.lastText.Store(time.Now().UnixNano())
	}
}

// answerReader passes a response to its judge.
type answerReader struct {
	io.Reader
	visit *Visit
	// judge is nil once it is done.
	judge *answers.Judge
	// took is how long the server took to respond, or 0 if that says nothing about its pace.
	took time.Duration
}

// Read implements io.Reader.
func (a *answerReader) Read(p []byte) (int, error) {
	n, err := a.Reader.Read(p)
	if a.judge == nil {
		return n, err
	}
	verdict, done := a.judge.Read(p[:n], errors.Is(err, io.EOF))
	if done {
		a.judge = nil
		a.visit.Judged(verdict)
		a.measure(verdict.Answer)
	}
	return n, err
}

// measure records the time per token of a document. answer may be nil.
func (a *answerReader) measure(answer *evidence.Answer) {
	if a.took == 0 || answer == nil || answer.Tokens < minTimedTokens {
		return
	}
	if promptIsShort := a.visit.request.Length <= maxPromptBytes*int64(answer.Tokens); promptIsShort {
		slots := &a.visit.server.slots
		slots.mu.Lock()
		defer slots.mu.Unlock()
		slots.meter.Tokens.Add(time.Now(), a.took/time.Duration(answer.Tokens))
	}
}
