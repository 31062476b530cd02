// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"fmt"
	"io"
	"time"
)

// keepAliveInterval is below the read timeouts of common clients; that of httpx is 5 s.
const keepAliveInterval = 3 * time.Second

var keepAliveBuffers buffers

// silentReader is a stream that may have nothing to say for a long time.
type silentReader interface {
	io.ReadCloser
	// mayWait is false while the stream is only ever as silent as its server. Once true, it stays so.
	mayWait() bool
	// keepAlive returns an event for the client, or "". It is called during a Read.
	keepAlive() string
}

// keepAlive adds an event to a stream whenever that is silent between two events.
type keepAlive struct {
	src silentReader
	// due is when the next event is added.
	due time.Time
	// interrupt makes a pending read of src return.
	interrupt func()
	// reading is set while a goroutine reads src into buffer. It reports to results.
	reading bool
	buffer  []byte
	results chan readResult
	// ready is for the client, and err follows it.
	ready []byte
	err   error
	// inEvent is set if the client has part of an oversized event.
	inEvent bool
}

type readResult struct {
	n   int
	err error
}

func newKeepAlive(src silentReader, interrupt func()) *keepAlive {
	return &keepAlive{src: src, interrupt: interrupt}
}

func (k *keepAlive) Read(p []byte) (int, error) {
	if k.results == nil {
		if !k.src.mayWait() {
			return k.src.Read(p)
		}
		k.buffer, k.results, k.due = keepAliveBuffers.Get(), make(chan readResult, 1), time.Now().Add(keepAliveInterval)
	}
	for len(k.ready) == 0 {
		if k.err != nil {
			return 0, k.err
		}
		if !k.reading {
			k.reading = true
			go k.readSource()
		}
		select {
		case r := <-k.results:
			k.reading, k.ready, k.err = false, k.buffer[:r.n], r.err
			k.inEvent = !bytes.HasSuffix(k.ready, []byte("\n"))
			if !bytes.HasPrefix(k.ready, []byte(":")) { // clients may not count a server's comments
				k.due = time.Now().Add(keepAliveInterval)
			}
		case <-time.After(time.Until(k.due)):
			if k.due = time.Now().Add(keepAliveInterval); !k.inEvent {
				k.ready = []byte(k.src.keepAlive())
			}
		}
	}
	n := copy(p, k.ready)
	k.ready = k.ready[n:]
	return n, nil
}

// readSource confines a panic to its request, as net/http does for a handler.
func (k *keepAlive) readSource() {
	var r readResult
	defer func() {
		if p := recover(); p != nil {
			r.err = fmt.Errorf("panic while reading a stream: %v", p)
		}
		k.results <- r
	}()
	r.n, r.err = k.src.Read(k.buffer)
}

func (k *keepAlive) Close() error {
	if k.reading {
		k.interrupt()
		<-k.results
		k.reading = false
	}
	if k.buffer != nil {
		defer keepAliveBuffers.Put(k.buffer)
		k.buffer, k.ready, k.err = nil, nil, io.ErrClosedPipe
	}
	return k.src.Close()
}
