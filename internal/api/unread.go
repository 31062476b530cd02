// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"time"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// mustBeRead are the streams for whose clients this node keeps much: answers, and values that the state itself has no more. One that does
// not read would have it kept for as long as it likes, and may have any number of streams.
var mustBeRead = map[string]bool{
	pb.SessionService_Pipeline_FullMethodName:      true,
	pb.SessionService_WatchSessions_FullMethodName: true,
	pb.SessionService_SharedWatch_FullMethodName:   true,
}

// whileRead runs the handler of a stream, and returns without it when the client has taken nothing for as long as a stall may last. That
// ends the stream, which ends the handler: nothing else ends a SendMsg.
func (t *serverStream) whileRead(handle func() error) error {
	if !mustBeRead[t.method] {
		return handle()
	}
	t.unread = time.NewTimer(t.s.stall)
	t.unread.Stop() // until a message is sent
	done := make(chan error, 1)
	t.s.receiving.Go(func() { done <- handle() })
	select {
	case err := <-done:
		return err
	case <-t.unread.C:
		return fmt.Errorf("%w: the client has not read from this stream for %v: keep reading, and resend the requests that have no response", hastate.ErrClosed, t.s.stall)
	}
}
