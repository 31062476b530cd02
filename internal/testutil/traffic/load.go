// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// answerTime is what a client waits for the end of its answer: longer than a gate holds a
	// request.
	answerTime = 2 * time.Minute
	// idleTime is less than gates wait for the first request of a connection (10 s): net/http keeps
	// some that have not had one yet, and does not try again if the server closes them in that
	// moment.
	idleTime = 5 * time.Second
	// maxWaiting bounds the short requests under way. More are not sent, and counted.
	maxWaiting = 20_000
	// tickTime is how often short requests are sent.
	tickTime = 5 * time.Millisecond
	// afterFailure is how long the client of a stream rests after one that was not whole.
	afterFailure = 100 * time.Millisecond
)

// Config says what clients there are. All fields are required.
type Config struct {
	// Gates are the host:port that clients use in turn.
	Gates []string
	// Streams is how many clients have a stream at any moment; each asks again at once. Rate is how
	// many short requests are sent in a second, whether the ones before were answered or not.
	Streams, Rate int
	// Long and Short are what they ask for.
	Long, Short []Question
	// Seed chooses the questions.
	Seed uint64
}

// Load is clients at work.
type Load struct {
	cfg    Config
	client *http.Client
	gates  *gates
	count  counter
	wg     sync.WaitGroup
	// waiting has a place for each short request under way.
	waiting chan struct{}
	stop    context.CancelFunc
	// ids number the requests.
	ids atomic.Int64
}

// Start sends clients to the gates until Stop. What they get is counted for the first phase.
func Start(ctx context.Context, cfg Config, phase string) *Load {
	l := &Load{cfg: cfg, gates: newGates(cfg.Gates), waiting: make(chan struct{}, maxWaiting), client: &http.Client{
		Timeout:   answerTime,
		Transport: &http.Transport{MaxIdleConnsPerHost: 1024, IdleConnTimeout: idleTime, DisableCompression: true},
	}}
	l.count.begin(phase)
	sending, stop := context.WithCancel(ctx)
	l.stop = stop
	for i := range cfg.Streams {
		l.wg.Go(func() {
			choice := rand.New(rand.NewPCG(cfg.Seed, uint64(i))) //nolint:gosec // to be repeated
			for sending.Err() == nil {
				if l.ask(ctx, &cfg.Long[choice.IntN(len(cfg.Long))]) {
					continue
				}
				_ = retry.Sleep(sending, afterFailure) // whoever got no answer does not ask again at once
			}
		})
	}
	if cfg.Rate > 0 {
		l.wg.Go(func() { l.sendShort(ctx, sending) })
	}
	return l
}

// sendShort keeps to the rate whatever the gates do.
func (l *Load) sendShort(ctx, sending context.Context) {
	choice := rand.New(rand.NewPCG(l.cfg.Seed, 1<<32)) //nolint:gosec // to be repeated
	tick := time.NewTicker(tickTime)
	defer tick.Stop()
	begun := time.Now()
	sent := 0
	for {
		select {
		case <-sending.Done():
			return
		case <-tick.C:
		}
		for due := int(time.Since(begun).Seconds() * float64(l.cfg.Rate)); sent < due; sent++ {
			q := &l.cfg.Short[choice.IntN(len(l.cfg.Short))]
			select {
			case l.waiting <- struct{}{}:
				l.wg.Go(func() {
					defer func() { <-l.waiting }()
					l.ask(ctx, q)
				})
			default:
				l.count.unsent()
			}
		}
	}
}

// ask sends one request, counts how it ended, and reports whether the answer was whole.
func (l *Load) ask(ctx context.Context, q *Question) bool {
	r := Request{ID: fmt.Sprintf("t%d", l.ids.Add(1)), Stream: q.Stream, Begun: time.Now()}
	at := l.gates.next()
	r.Gate = at.address
	r.Outcome, r.Err = l.answer(ctx, at.address, r.ID, q)
	if ctx.Err() != nil {
		return false // the run was ended, not the answer
	}
	if (r.Outcome == Cut || r.Outcome == Told) && l.gates.wasLost(at) {
		r.Outcome = GateLost
	}
	r.Took = time.Since(r.Begun)
	l.count.add(r)
	return r.Outcome == Whole
}

func (l *Load) answer(ctx context.Context, gate, id string, q *Question) (Outcome, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+gate+q.Path, bytes.NewReader(q.Body))
	if err != nil {
		return Wrong, err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("X-Request-Id", id)
	res, err := l.client.Do(req)
	if err != nil {
		return Cut, fmt.Errorf("no answer: %w", err)
	}
	defer func() { _ = res.Body.Close() }() // it was read as far as it goes
	return judge(q, res)
}

// Phase ends a phase and begins the next: a request counts for the one in which it ends.
func (l *Load) Phase(name string) { l.count.begin(name) }

// Lose says that the host of a gate is about to be killed: no client goes there until Back, and
// what those who are there lose is counted apart.
func (l *Load) Lose(gate string) { l.gates.lose(gate) }

// Back says that a gate can be used again.
func (l *Load) Back(gate string) { l.gates.back(gate) }

// Answered is how many requests have ended with the right answer since the start.
func (l *Load) Answered() (streams, short int) { return l.count.answered() }

// Stop sends nothing more, waits for the answers that are under way, and returns all phases.
func (l *Load) Stop() []Phase {
	l.stop()
	l.wg.Wait()
	l.client.CloseIdleConnections()
	return l.count.end()
}

// Once asks each question once, at one gate after the other, with nothing else under way. The error
// is that of the first that is not answered right.
func Once(ctx context.Context, cfg Config) error {
	l := &Load{client: &http.Client{Timeout: answerTime, Transport: &http.Transport{}}}
	defer l.client.CloseIdleConnections()
	var all []*Question
	for i := range cfg.Short {
		all = append(all, &cfg.Short[i])
	}
	for i := range cfg.Long[:min(len(cfg.Long), len(cfg.Gates))] {
		all = append(all, &cfg.Long[i])
	}
	for i, q := range all {
		gate := cfg.Gates[i%len(cfg.Gates)]
		if outcome, err := l.answer(ctx, gate, "", q); outcome != Whole {
			return errors.Join(fmt.Errorf("the answer of gate %s is %v", gate, outcome), err)
		}
	}
	return nil
}
