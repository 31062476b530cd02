// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/bench/initdir"
)

// load is clients that send one request after another, without retries. A client stops at its first failure.
type load struct {
	clients  sync.WaitGroup
	stopping atomic.Bool
	// atFirstHost counts the streams that the first host is serving.
	atFirstHost atomic.Int64

	mu       sync.Mutex
	requests int
	failures []error
	// pause is the longest wait for a line of a response.
	pause time.Duration
}

// startLoad starts a client for each server, spread over the gates of all hosts but the first.
func (c *cluster) startLoad(ctx context.Context, stream bool) *load {
	l := &load{}
	for i := range c.Hosts * c.PerHost {
		gate := c.hosts[1+i%(len(c.hosts)-1)]
		l.clients.Go(func() {
			for failed := false; !failed && !l.stopping.Load(); {
				err := l.request(ctx, c, gate, stream, 25+i%10)
				l.mu.Lock()
				if l.requests++; err != nil {
					l.failures, failed = append(l.failures, err), true
				}
				l.mu.Unlock()
			}
		})
	}
	return l
}

func (l *load) request(ctx context.Context, c *cluster, gate *host, stream bool, tokens int) error {
	body := fmt.Sprintf(`{"model":%q,"stream":%t,"max_tokens":%d,"messages":[{"role":"user","content":%q}]}`, model, stream, tokens, rand.Text())
	last, complete := time.Now(), !stream
	res, err := c.send(ctx, http.MethodPost, "https://"+gate.ip+initdir.GatePort+"/v1/chat/completions", body)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	if ip, _, _ := strings.Cut(res.Header.Get("X-Ha-Server"), "-"); ip == c.hosts[0].ip {
		l.atFirstHost.Add(1)
		defer l.atFirstHost.Add(-1)
	}
	lines := bufio.NewScanner(res.Body)
	for lines.Scan() {
		if data, ok := strings.CutPrefix(lines.Text(), "data: "); strings.HasPrefix(data, `{"error"`) {
			return errors.New(data)
		} else if ok {
			l.mu.Lock()
			l.pause, last, complete = max(l.pause, time.Since(last)), time.Now(), data == "[DONE]"
			l.mu.Unlock()
		}
	}
	if !complete {
		return errors.Join(errors.New("a stream ended early"), lines.Err())
	}
	return lines.Err()
}

// takePause returns the longest pause since its last call, in seconds.
func (l *load) takePause() (seconds float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	seconds, l.pause = l.pause.Seconds(), 0
	return seconds
}

// stop lets the running requests finish, and adds their number to r.
func (l *load) stop(r *Result) error {
	l.stopping.Store(true)
	l.clients.Wait()
	r.Requests += l.requests
	return errors.Join(l.failures...)
}
