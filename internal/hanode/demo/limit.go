// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/hanode/launch"
)

// limit is the length at which the model servers pause the response. It is raised after each fault,
// so the response outlasts the faults on a machine of any speed.
type limit struct {
	mu     sync.Mutex // guards all below
	tokens int
	// raised is when each earlier limit was lifted.
	raised map[int]time.Time
}

func (l *limit) current() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.tokens
}

func (l *limit) raise(tokens int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.raised == nil {
		l.raised = map[int]time.Time{}
	}
	l.raised[l.tokens] = time.Now()
	l.tokens = tokens
}

// heldUntil returns until when a limit held back the token with this index, or the zero time.
func (l *limit) heldUntil(index int) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.raised[index]
}

// allow lets the response grow to this many tokens.
func (c *cluster) allow(ctx context.Context, tokens int) error {
	c.limit.raise(tokens)
	for _, h := range c.Hosts {
		if err := c.sendLimit(ctx, h); err != nil {
			return err
		}
	}
	return nil
}

// sendLimit gives the current limit to a host's model server, unless that has exited.
func (c *cluster) sendLimit(ctx context.Context, h *launch.Host) error {
	return c.Await(ctx, "the model server of "+h.ID, func() error {
		if !h.Model.Running() {
			return nil
		}
		// The status is ignored: an older --textserver cannot pause, and runs without a limit.
		_, err := c.postFault(ctx, h, fmt.Sprintf("pause?after=%d", c.limit.current()))
		return err
	})
}

// postFault calls a fault route of a host's model server, and returns the HTTP status.
func (c *cluster) postFault(ctx context.Context, h *launch.Host, fault string) (int, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+h.ModelHTTP+"/fault/"+fault, nil)
	if err != nil {
		return 0, err
	}
	resp, err := c.web.Do(req)
	if err != nil {
		return 0, err
	}
	return resp.StatusCode, resp.Body.Close()
}
