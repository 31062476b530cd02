// SPDX-License-Identifier: Apache-2.0

// Package gatetest runs whole gates for the tests of package proxy and of its halves. Only tests
// import it.
//
// A test makes a World, adds a Node for each gate, tells the World which one serves, and sends
// requests with Ask or a Visitor. A node's model server is an http.Handler, such as Echo or
// Halfway.
//
// Inside synctest.Test, all of this runs in fake time on the in-memory network. Make the channels
// that the test waits on inside it too, and do not block on a sync.Mutex: either mistake stops fake
// time. Outside synctest.Test, the same helpers use real sockets on loopback. That is for tests
// whose subject is the socket: resets, unread data, TLS records and the kernel's buffers.
package gatetest

import (
	"fmt"
	"io"
	"log"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/hastate/hastate/internal/testutil/memnet"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// Patience is how long a test waits for what should come at once.
const Patience = 20 * time.Second

// Main is the TestMain of a package that uses this one. It fails if a goroutine outlives the tests.
func Main(m *testing.M) {
	// net/http logs each of the 2,000 surplus responses of one test, which would bury a failure.
	log.SetOutput(io.Discard)
	memnet.Install()

	// net/http sleeps for half a second after a bad request.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("net/http.(*conn).closeWriteAndWait"))
}

// Until waits until check returns nil, and fails the test after Patience.
func Until(t *testing.T, check func() error) {
	t.Helper()
	wait.Until(t, Patience, check)
}

// Equals returns a check for Until that a number has a value.
func Equals(what string, load func() int64, want int64) func() error {
	return func() error {
		if got := load(); got != want {
			return fmt.Errorf("%s: %d, want %d", what, got, want)
		}
		return nil
	}
}
