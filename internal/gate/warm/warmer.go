// SPDX-License-Identifier: Apache-2.0

package warm

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"sync/atomic"
	"time"
)

const (
	// maxAge bounds the time from a prompt's arrival to the end of its warming request.
	maxAge = 10 * time.Minute
	// checkInterval is how often running requests are checked against the current successor.
	checkInterval = time.Second
	// warnInterval limits warnings about failed requests.
	warnInterval = time.Minute
)

// ErrRefused means that the standby is promoted, not ready, or serving clients.
var ErrRefused = errors.New("the standby does not accept warming requests now")

// Limits bound warming. Zero fields use DefaultLimits.
type Limits struct {
	// MinBytes is the size of the smallest request body that is worth warming.
	MinBytes int64
	// Queue and QueueBytes bound the waiting prompts. The oldest are dropped first.
	Queue      int
	QueueBytes int64
	// Concurrency is the number of warming requests in progress at once.
	Concurrency int
}

// DefaultLimits warm prompts of about 500 tokens and more, one at a time.
var DefaultLimits = Limits{MinBytes: 2 << 10, Queue: 256, QueueBytes: 32 << 20, Concurrency: 1}

// Request is a POST request to a model server.
type Request struct {
	Group string
	// Node is the node to warm. If it is empty, Config.Successor decides.
	Node string
	// URL has the path and query. Host is the Host header; empty means the server's own address.
	URL    *url.URL
	Host   string
	Header http.Header
	Body   []byte
}

// Config is what a Warmer needs. Only Limits and Count are optional.
type Config struct {
	Limits
	// Successor returns the node to warm for a group, or "" if there is none. It must not block.
	Successor func(group string) string
	// Send delivers a request to a node's model server and waits for the whole response. Its errors
	// are logged, so they must not quote the request or the response.
	Send func(ctx context.Context, node string, r Request) error
	// Overloaded reports whether the gate needs its resources for clients.
	Overloaded func() bool
	// Count is told each change of the memory that prompts use. It may be nil.
	Count  func(bytes int64)
	Logger *slog.Logger
}

// Warmer sends prompts to the likely successor of their group's primary.
type Warmer struct {
	cfg     Config
	metrics *metrics
	// offered holds requests that Run has not parsed yet, offeredBytes their size.
	offered      chan *job
	offeredBytes atomic.Int64

	// Only Run uses the fields below.
	queue      []*job // oldest first
	queueBytes int64
	running    []*job
	warned     time.Time
	// counted is the sum of what Count was told.
	counted int64
}

// job is one prompt on its way to a standby.
type job struct {
	prompt
	size int64
	// since is when the standby began to lack this conversation's newest turn.
	since time.Time
	// node, cancel and err belong to its warming request.
	node   string
	cancel context.CancelCauseFunc
	err    error
}

// New returns a Warmer that does nothing until Run is called.
func New(cfg Config) *Warmer {
	d := DefaultLimits
	cfg.Limits = Limits{
		MinBytes: cmp.Or(cfg.MinBytes, d.MinBytes), Queue: cmp.Or(cfg.Queue, d.Queue),
		QueueBytes: cmp.Or(cfg.QueueBytes, d.QueueBytes), Concurrency: cmp.Or(cfg.Concurrency, d.Concurrency),
	}
	return &Warmer{cfg: cfg, metrics: newMetrics(), offered: make(chan *job, min(cfg.Queue, d.Queue))}
}

// Offer submits a stateless request that the primary has accepted. It neither blocks nor reads the
// body. The caller must not change the request afterward.
func (w *Warmer) Offer(r Request) {
	if int64(len(r.Body)) < w.cfg.MinBytes {
		return
	}
	if w.cfg.Overloaded() {
		w.metrics.drop(r.Group, droppedOverload)
		return
	}
	j := &job{Request: r, size: r.size(), since: time.Now()}
	if w.offeredBytes.Add(j.size) <= w.cfg.QueueBytes {
		select {
		case w.offered <- j:
			return
		default:
		}
	}
	w.offeredBytes.Add(-j.size)
	w.metrics.drop(r.Group, droppedFull)
}

// Unbuffered counts a request that cannot be offered because the gate did not keep its body.
func (w *Warmer) Unbuffered(group string) { w.metrics.drop(group, droppedUnbuffered) }

func (r Request) size() int64 {
	n := len(r.Body) + len(r.URL.Path) + len(r.URL.RawQuery)
	for name, values := range r.Header {
		for _, v := range values {
			n += len(name) + len(v)
		}
	}
	return int64(n)
}

// Run sends prompts until ctx ends, and then waits for its requests to be canceled.
func (w *Warmer) Run(ctx context.Context) {
	finished := make(chan *job)
	defer w.count(0)
	for {
		var check <-chan time.Time // an idle warmer sets no timer
		if len(w.running) > 0 {
			check = time.After(checkInterval)
		}
		select {
		case <-ctx.Done():
			for range w.running {
				<-finished
			}
			return
		case j := <-w.offered:
			w.offeredBytes.Add(-j.size)
			w.enqueue(j)
		case j := <-finished:
			w.finish(j)
		case <-check:
		}
		for _, j := range w.running {
			if j.Node == "" && w.cfg.Successor(j.Group) != j.node {
				j.cancel(ErrRefused)
			}
		}
		for len(w.queue) > 0 && len(w.running) < w.cfg.Concurrency {
			w.start(ctx, w.remove(0), finished)
		}
		w.metrics.observe(w.queue, w.running, w.queueBytes)
		bytes := w.queueBytes
		for _, j := range w.running {
			bytes += j.size
		}
		w.count(bytes)
	}
}

func (w *Warmer) count(bytes int64) {
	if w.cfg.Count != nil {
		w.cfg.Count(bytes - w.counted)
	}
	w.counted = bytes
}

// enqueue adds a prompt. A later turn takes the place of the earlier one, so that an active
// conversation does not keep moving to the back.
func (w *Warmer) enqueue(j *job) {
	var ok bool
	j.prompt, ok = rewrite(j.Request)
	if !ok {
		w.metrics.drop(j.Group, droppedUnsupported)
		return
	}
	at := slices.IndexFunc(w.queue, func(old *job) bool { return j.supersedes(&old.prompt) })
	if at < 0 {
		at = len(w.queue)
	} else {
		j.since = w.remove(at).since
		w.metrics.drop(j.Group, droppedSuperseded)
	}
	w.queue = slices.Insert(w.queue, at, j)
	w.queueBytes += j.size
	for len(w.queue) > w.cfg.Queue || w.queueBytes > w.cfg.QueueBytes {
		w.metrics.drop(w.remove(0).Group, droppedFull)
	}
}

func (w *Warmer) remove(i int) *job {
	j := w.queue[i]
	w.queue = slices.Delete(w.queue, i, i+1)
	w.queueBytes -= j.size
	return j
}

// start sends a prompt in the background, or drops it.
func (w *Warmer) start(ctx context.Context, j *job, finished chan<- *job) {
	j.node = cmp.Or(j.Node, w.cfg.Successor(j.Group))
	switch {
	case j.node == "":
		w.metrics.drop(j.Group, droppedNoStandby)
	case w.cfg.Overloaded():
		w.metrics.drop(j.Group, droppedOverload)
	case time.Since(j.since) >= maxAge:
		w.metrics.drop(j.Group, droppedExpired)
	default:
		w.running = append(w.running, j)
		ctx, j.cancel = context.WithCancelCause(ctx)
		go func() {
			ctx, cancel := context.WithDeadline(ctx, j.since.Add(maxAge))
			defer cancel()
			j.err = w.cfg.Send(ctx, j.node, j.Request)
			if j.err != nil {
				j.err = cmp.Or(context.Cause(ctx), j.err)
			}
			finished <- j
		}()
	}
}

func (w *Warmer) finish(j *job) {
	j.cancel(nil)
	w.running = slices.DeleteFunc(w.running, func(other *job) bool { return other == j })
	switch {
	case j.err == nil:
		w.metrics.sent(j.Group, len(j.Body))
	case errors.Is(j.err, ErrRefused):
		w.metrics.drop(j.Group, droppedYielded)
	default:
		w.metrics.drop(j.Group, droppedFailed)
		if time.Since(w.warned) >= warnInterval {
			w.warned = time.Now()
			w.cfg.Logger.Warn("failed to warm the standby's prefix cache",
				"group", j.Group,
				"standby", j.node,
				"error", j.err)
		}
	}
}
