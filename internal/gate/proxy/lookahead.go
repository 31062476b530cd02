// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"time"
)

// lookahead is a request body whose next bytes can be awaited with a timeout. A read deadline would
// cancel the request, so a goroutine does the read, and it may outlast the wait.
type lookahead struct {
	buffered *bufio.Reader
	// peeked is closed when the latest peek is done with buffered and err. It is nil before the first.
	peeked chan struct{}
	// err is how the body has ended in a peek. net/http reports a truncated body only once.
	err error
}

// peek returns the next n bytes, or fewer at the end of the body. If they have not arrived within
// limit, it must not be called again before a Read.
func (l *lookahead) peek(n int, limit time.Duration) (_ []byte, arrived bool) {
	var next []byte
	peeked := make(chan struct{})
	l.peeked = peeked
	go func() { // it ends with the request at the latest
		defer close(peeked)
		var err error
		next, err = l.buffered.Peek(n)
		if l.err == nil {
			l.err = err
		}
	}()

	timeout := time.NewTimer(limit)
	defer timeout.Stop()
	select {
	case <-peeked:
		return next, true
	case <-timeout.C:
		return nil, false
	}
}

// settle waits until no peek is reading the body. l may be nil.
func (l *lookahead) settle() {
	if l != nil && l.peeked != nil {
		<-l.peeked
	}
}

// Read implements io.Reader.
func (l *lookahead) Read(p []byte) (int, error) {
	l.settle()
	if l.err != nil && l.buffered.Buffered() == 0 {
		return 0, l.err
	}
	return l.buffered.Read(p)
}
