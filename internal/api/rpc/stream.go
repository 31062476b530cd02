// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
)

// serverStream applies a method's policy to each message of a stream.
type serverStream struct {
	grpc.ServerStream
	ctx    context.Context
	s      *Server
	m      *Method
	caller *Caller
	// unread fires when the client leaves a response unread for too long. It may be nil.
	unread *time.Timer
}

func (t *serverStream) Context() context.Context { return t.ctx }

func (t *serverStream) RecvMsg(into any) error {
	if t.m.Transfer {
		return t.unlessStalled(func() error { return t.receive(into) })
	}
	return t.receive(into)
}

func (t *serverStream) receive(into any) error {
	if err := t.s.receive(t.m, t.ServerStream.RecvMsg, into); err != nil {
		return err
	}
	if t.m.betweenMembers() {
		return t.s.cfg.CheckSuspended()
	}
	if req, decoded := into.(proto.Message); decoded && t.m.wrapped() {
		return t.caller.authorizeRequest(t.m, req)
	}
	return nil
}

func (t *serverStream) SendMsg(reply any) error {
	if t.m.wrapped() {
		t.s.cfg.API.FillHeader(reply)
	}
	if t.m.Transfer {
		return t.unlessStalled(func() error { return t.ServerStream.SendMsg(reply) })
	}
	if t.unread != nil {
		t.unread.Reset(t.m.Stall)
		defer t.unread.Stop()
	}
	return t.ServerStream.SendMsg(reply)
}

// run runs the handler of a stream, and returns without it when the client has stopped reading.
// Returning ends the stream, and only that unblocks the handler's SendMsg.
func (t *serverStream) run(handle func() error) error {
	if t.m.Stall == 0 || t.m.Transfer {
		return handle()
	}
	t.unread = time.NewTimer(t.m.Stall)
	t.unread.Stop() // until a message is sent
	done := make(chan error, 1)
	t.s.detached.Go(func() { done <- handle() })
	select {
	case err := <-done:
		return err
	case <-t.unread.C:
		return hastate.ToStatus(fmt.Errorf("%w: the client has not read from this stream for %v: "+
			"keep reading, and resend the requests that have no response",
			hastate.ErrClosed, t.m.Stall))
	}
}

// unlessStalled waits for one send or receive of a transfer, up to the stall limit. After that
// the operation stays blocked until the handler returns.
func (t *serverStream) unlessStalled(operation func() error) error {
	done := make(chan error, 1)
	t.s.detached.Go(func() { done <- operation() })
	timer := time.NewTimer(t.m.Stall)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
	}
	select {
	case err := <-done: // this process was paused
		return err
	default:
		return fmt.Errorf("%w: archive transfer stalled: no progress for %v", hastate.ErrPrecondition, t.m.Stall)
	}
}
