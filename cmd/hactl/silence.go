// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
)

// After silentAfter without an answer hactl looks whether a node is there at all, which takes half
// of that at most, and after toldAfter it says what it waits for.
const (
	silentAfter = time.Second
	toldAfter   = silentAfter * 3 / 2
)

// maxLooks is how often it looks whether a node is there. On a busy machine one look may take too
// long, and find nothing.
const maxLooks = 4

// refusedError: nothing listens at any of the addresses.
type refusedError struct{ endpoints []string }

func (e refusedError) Error() string {
	verb := " refuse connections"
	if len(e.endpoints) == 1 {
		verb = " refuses connections"
	}
	return "no node answers: " + strings.Join(e.endpoints, ", ") + verb
}

// wrongPortError: web servers listen at the addresses, such as the HTTP port of a node or a model
// server.
type wrongPortError struct{ endpoints []string }

func (e wrongPortError) Error() string {
	verb := " are HTTP ports"
	if len(e.endpoints) == 1 {
		verb = " is an HTTP port"
	}
	return listed(e.endpoints) + verb + ", not the gRPC port of a node"
}

// frozenError: the kernel of each host takes connections, and no process says anything.
type frozenError struct{ endpoints []string }

func (e frozenError) Error() string {
	verb := " accept connections but do not respond"
	if len(e.endpoints) == 1 {
		verb = " accepts connections but does not respond"
	}
	return "no node answers: " + listed(e.endpoints) + verb
}

// allFrozen reports whether that is so. A node that lives ends a connection that does not speak its
// protocol.
func (a *app) allFrozen() bool {
	return !a.tunneled && !slices.ContainsFunc(a.endpoints, func(e string) bool {
		ctx, cancel := context.WithTimeout(context.Background(), silentAfter/2)
		defer cancel()
		_, err := speaksHTTP(ctx, e)
		return !errors.Is(err, net.ErrClosed)
	})
}

// unlessHopeless asks, and ends that early if no node is there: connections to all endpoints are
// refused, not for gRPC, or cannot be secured. If a leader has to answer it ends also when so many
// nodes are missing that there can be none. Who gives a --timeout waits for them that long.
func (a *app) unlessHopeless(ctx context.Context, leader bool, ask func(context.Context) error) error {
	ctx, end := context.WithCancelCause(ctx)
	var looking sync.WaitGroup
	looking.Go(func() {
		wait := silentAfter
		for look := 0; retry.Sleep(ctx, wait) == nil; look++ {
			wait = lookEvery
			var (
				why     error
				refused refusedError
			)
			if look < maxLooks {
				why = a.nobodyThere(ctx)
			}
			if why != nil && (!a.patient || !errors.As(why, &refused)) {
				end(why)
			} else if leader && a.lacksLeader(ctx) && !a.patient {
				end(a.lost.Load())
			}
		}
	})
	defer looking.Wait()
	defer end(nil)
	err := ask(ctx)
	var (
		refused refusedError
		wrong   wrongPortError
		secure  tlsError
	)
	switch lost := a.lost.Load(); {
	case err == nil, errors.Is(err, hastate.ErrOutcomeUnknown):
		return err
	case errors.As(context.Cause(ctx), &refused):
		return adviceError{
			refused,
			"start a node there (--timeout 1m waits for it), or use other nodes: " +
				"--endpoints, HACTL_ENDPOINTS or hactl context",
		}
	case errors.As(context.Cause(ctx), &wrong),
		// A gate refuses at once what is for a node.
		errors.Is(err, hastate.ErrInvalid) && errors.As(a.nobodyThere(ctx), &wrong):
		return adviceError{
			wrong,
			"use the port of hanode's --listen (default 7001): --endpoints, HACTL_ENDPOINTS or hactl context",
		}
	case errors.Is(context.Cause(ctx), context.DeadlineExceeded) && a.allFrozen():
		return adviceError{
			frozenError{a.endpoints},
			"the process or host may be hung or suspended: check it, or use other nodes: " +
				"--endpoints, HACTL_ENDPOINTS or hactl context",
		}
	case errors.As(context.Cause(ctx), &secure):
		return adviceError{secure, secure.advice}
	case lost != nil && (errors.Is(err, hastate.ErrNoLeader) || errors.Is(context.Cause(ctx), hastate.ErrNoLeader)):
		return adviceError{lost, "nothing was done: " + lost.advice()}
	}
	return err
}

// tell says on stderr what people wait for, unless that ends soon. stop ends it.
func (a *app) tell(ctx context.Context, what string) (stop func()) {
	return a.tellThen(ctx, func(context.Context) string { return what })
}

// tellThen is tell for what may have changed until it is said: only then it calls what, whose ctx
// ends with the wait.
func (a *app) tellThen(ctx context.Context, what func(context.Context) string) (stop func()) {
	if end, ok := ctx.Deadline(); !a.forPeople() || ok && time.Until(end) <= 2*silentAfter {
		return func() {} // who gives it little more time than that need not be told
	}
	ctx, cancel := context.WithCancel(ctx)
	var telling sync.WaitGroup
	telling.Go(func() {
		if retry.Sleep(ctx, toldAfter) != nil {
			return
		}
		text := what(ctx)
		if lost := a.lost.Load(); lost != nil {
			text = "for a quorum: " + listed(lost.missing) + " cannot be reached"
		}
		if ctx.Err() == nil {
			a.notef("waiting %s", text)
		}
	})
	return func() {
		cancel()
		telling.Wait()
	}
}

// nobodyThere says why no endpoint can be that of a node, nil if one may be.
func (a *app) nobodyThere(ctx context.Context) error {
	if a.tunneled {
		return nil // a direct connection says nothing about the nodes
	}
	ctx, cancel := context.WithTimeout(ctx, silentAfter/2)
	defer cancel()
	var (
		web    []string
		secure error
	)
	for _, e := range a.endpoints {
		switch isWeb, err := speaksHTTP(ctx, e); {
		case isWeb:
			web = append(web, e)
		case !sockets.Refused(err):
			if secure = checkTLS(ctx, e, a.secure); secure == nil {
				return nil
			}
		}
	}
	switch {
	case secure != nil:
		return secure
	case len(web) > 0:
		return wrongPortError{web}
	}
	return refusedError{a.endpoints}
}

// speaksHTTP reports whether a server answers HTTP/1.1, which no gRPC port of a node does.
func speaksHTTP(ctx context.Context, endpoint string) (bool, error) {
	conn, err := sockets.Dial(ctx, &net.Dialer{}, endpoint)
	if err != nil {
		return false, err
	}
	defer func() { _ = conn.Close() }() // what was asked does not matter
	// One that is frozen accepts, and says nothing: nobody waits for that when ctx has ended.
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	_, err = io.WriteString(conn, "HEAD / HTTP/1.1\r\nHost: hastate\r\nConnection: close\r\n\r\n")
	const begin = "HTTP/1."
	answer := make([]byte, len(begin))
	if err == nil {
		_, err = io.ReadFull(conn, answer)
	}
	return string(answer) == begin, err
}
