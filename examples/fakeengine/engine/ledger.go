// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"net/http"
	"os"
	"sync"
	"time"
)

// The values of Request.State.
const (
	StateRunning  = "running"
	StateFinished = "finished"
	// StateCut: the client or the server was gone before the end.
	StateCut = "cut"
	// StateFailed: the engine has begun, and has answered with an error.
	StateFailed = "failed"
	// StateRefused: the engine has not begun.
	StateRefused = "refused"
)

// maxRequests bounds the requests that are remembered, maxRemembered the bytes of each prompt.
const (
	maxRequests   = 1 << 16
	maxRemembered = 512
)

// Request is one request for work.
type Request struct {
	// ID counts from 1.
	ID int `json:"id"`
	// Path of the call, and the headers X-HA-Epoch and X-Request-Id.
	Path      string `json:"path"`
	Epoch     string `json:"epoch,omitempty"`
	RequestID string `json:"request_id,omitempty"`
	Model     string `json:"model"`
	// Prompt is the end of the text before the answer.
	Prompt string    `json:"prompt"`
	Begun  time.Time `json:"begun"`
	State  string    `json:"state"`
	// Tokens were sent.
	Tokens int `json:"tokens"`
}

// Requests are all that an engine was given.
type Requests struct {
	Running   int `json:"running"`
	Finished  int `json:"finished"`
	Cut       int `json:"cut"`
	Failed    int `json:"failed"`
	Refused   int `json:"refused"`
	Forgotten int `json:"forgotten"`
	// Requests in the order in which they came, without the oldest, which are Forgotten.
	Requests []Request `json:"requests"`
}

// ledger remembers requests.
type ledger struct {
	mu   sync.Mutex // guards the rest
	last int
	kept []*Request
	// journal is Config.Journal; nil: none.
	journal *os.File
}

// open opens the journal.
func (l *ledger) open(name string) (err error) {
	if name != "" {
		//nolint:gosec // whoever starts it has chosen it
		l.journal, err = os.OpenFile(name, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	}
	return err
}

func (l *ledger) begin(r *http.Request, model, prompt string) *Request {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last++
	if id := r.Header.Get("X-Request-Id"); l.journal != nil && id != "" {
		_, _ = l.journal.WriteString(id + "\n") // the kernel has it then, whatever becomes of this process
	}
	q := &Request{
		ID: l.last, Path: r.URL.Path, Epoch: r.Header.Get("X-HA-Epoch"), RequestID: r.Header.Get("X-Request-Id"),
		Model: model, Prompt: prompt[max(0, len(prompt)-maxRemembered):], Begun: time.Now(), State: StateRunning,
	}
	l.kept = append(l.kept, q)
	if len(l.kept) > maxRequests {
		l.kept = l.kept[1:]
	}
	return q
}

func (l *ledger) end(q *Request, state string, tokens int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	q.State = state
	q.Tokens = tokens
}

func (l *ledger) list() Requests {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := Requests{Forgotten: l.last - len(l.kept), Requests: make([]Request, 0, len(l.kept))}
	for _, q := range l.kept {
		out.Requests = append(out.Requests, *q)
		switch q.State {
		case StateRunning:
			out.Running++
		case StateFinished:
			out.Finished++
		case StateCut:
			out.Cut++
		case StateFailed:
			out.Failed++
		case StateRefused:
			out.Refused++
		}
	}
	return out
}
