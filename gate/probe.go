// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"net"
	"sync"
	"time"
)

// knockLasts is for how long the answer of a gate counts. A busy cluster renews its leases late, and then all requests would ask.
const knockLasts = 100 * time.Millisecond

// knocks are questions to gates of which nothing is heard: does it answer? One at a time for each, whoever wants to know.
type knocks struct {
	mu sync.Mutex
	// last is the newest by node.
	last map[string]*knock
}

type knock struct {
	// ended is closed when all below is known.
	ended chan struct{}
	at    time.Time
	err   error
	// left: nobody knows. Who had asked did not wait for the answer.
	left bool
}

func (k *knock) over() bool {
	select {
	case <-k.ended:
		return true
	default:
		return false
	}
}

// answered reports whether a gate has answered just now.
func (k *knocks) answered(node string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	last := k.last[node]
	return last != nil && last.over() && last.err == nil && time.Since(last.at) < knockLasts
}

// ask reports why a gate does not answer, as an error of a connection that was not made: nothing was sent to it.
func (k *knocks) ask(ctx context.Context, node string, probe func(context.Context, string) error) error {
	for {
		k.mu.Lock()
		last := k.last[node]
		if last == nil || last.over() {
			last = &knock{ended: make(chan struct{})}
			if k.last == nil {
				k.last = map[string]*knock{}
			}
			k.last[node] = last
			k.mu.Unlock()
			last.err = probe(ctx, node)
			last.at, last.left = time.Now(), ctx.Err() != nil
			close(last.ended)
			return last.err
		}
		k.mu.Unlock()
		select {
		case <-last.ended:
		case <-ctx.Done():
			return &net.OpError{Op: "dial", Net: "tcp", Err: ctx.Err()}
		}
		if !last.left {
			return last.err
		}
	}
}
