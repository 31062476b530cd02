// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
)

const (
	// maxAnswerBytes is how much of a response is kept to judge it. A longer document or event is
	// not judged.
	maxAnswerBytes = 256 << 10
	// judgedDeltas is how many pieces of a stream's output are enough to judge it.
	judgedDeltas = 16
	// minTimedTokens is the length from which an answer's time says more about the server's pace
	// than about its prompt.
	minTimedTokens = 8
	// maxPromptBytes is how much of a prompt a server reads in about the time of one token.
	maxPromptBytes = 100
)

// watchAnswer has generated text judged as it passes. Only the result is kept, and a bad one only
// makes the health checks send a canary.
func (v *Visit) watchAnswer(res *http.Response) {
	if !v.request.Info.Generates || v.request.Info.RendersOnly || res.StatusCode != http.StatusOK {
		return
	}
	stream := dialect.OfStream(res)
	isPlainDocument := exchange.IsJSON(res) && res.Header.Get("Content-Encoding") == ""
	if stream == nil && !isPlainDocument {
		return
	}

	reader := &answerReader{Reader: res.Body, visit: v, stream: stream}
	if v.startedAtOnce {
		reader.took = time.Since(v.began)
	}
	exchange.SetReader(res, reader)
}

// noteAnswer counts an answer that is good, or that a broken server would give. asked is when its
// request for the model came.
func (s *Server) noteAnswer(answer evidence.Answer, asked time.Time, model string) {
	if answer.Defect() != "" {
		s.badAnswers.addWrongText(asked, model)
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

// answerReader judges the beginning of a stream, or a whole document.
type answerReader struct {
	io.Reader
	visit *Visit
	// stream is nil for a document.
	stream *dialect.Dialect
	// took is how long the server took to respond, or 0 if that says nothing about its pace.
	took time.Duration

	// done is set once the answer has been judged, or cannot be.
	done bool
	// unread is the part of the response that has not been decoded.
	unread []byte
	// text is the output of a stream so far.
	text string
	// deltas counts the pieces of that.
	deltas int
}

// Read implements io.Reader.
func (a *answerReader) Read(p []byte) (int, error) {
	n, err := a.Reader.Read(p)
	if a.done {
		return n, err
	}

	a.unread = append(a.unread, p[:n]...)
	if a.stream != nil {
		a.judgeEvents()
	} else if errors.Is(err, io.EOF) {
		a.judgeDocument()
	}
	if a.done || len(a.unread) > maxAnswerBytes {
		*a = answerReader{Reader: a.Reader, done: true}
	}
	return n, err
}

// judgeEvents decodes the complete events, until they show what the answer is.
func (a *answerReader) judgeEvents() {
	for !a.done {
		length := a.stream.EventEnd(a.unread)
		if length == 0 {
			return
		}
		start, end := a.stream.Data(a.unread[:length])
		data := a.unread[start:end]
		a.unread = a.unread[length:]
		if len(data) > 0 {
			a.judgeEvent(a.stream.Decode(string(data)))
		}
	}
}

func (a *answerReader) judgeEvent(event dialect.Event) {
	for _, delta := range event.Deltas {
		a.text += delta.Text
		a.deltas++
	}

	switch {
	case event.Tool || event.Opaque != nil:
		a.judge(evidence.Answer{Tool: true})
	case event.Fault && !event.Aborted:
		a.done = true
		a.visit.count(attemptResult{failed: true, conclusive: true})
	case event.Finish || a.deltas >= judgedDeltas:
		a.judge(evidence.Answer{Text: a.text})
	}
}

func (a *answerReader) judgeDocument() {
	answer, ok := evidence.ReadAnswer(bytes.TrimSpace(a.unread))
	if !ok {
		return
	}
	a.judge(answer)

	promptIsShort := a.visit.request.Length <= maxPromptBytes*int64(answer.Tokens)
	if a.took > 0 && answer.Tokens >= minTimedTokens && promptIsShort {
		slots := &a.visit.server.slots
		slots.mu.Lock()
		defer slots.mu.Unlock()
		slots.meter.Tokens.Add(time.Now(), a.took/time.Duration(answer.Tokens))
	}
}

func (a *answerReader) judge(answer evidence.Answer) {
	a.done = true
	a.visit.server.noteAnswer(answer, a.visit.attempt.Began(), a.visit.request.Info.ModelName)
}
