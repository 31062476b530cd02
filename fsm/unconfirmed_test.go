// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"testing"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestExpiryOfWritersThatConfirmNothing: they do not keep the others from writing for ever.
func TestExpiryOfWritersThatConfirmNothing(t *testing.T) {
	m := newMachine(t)
	c := &clock.Fake{}
	x := NewExpiry(m, c)
	x.Reset(t.Context(), c.Now())
	write := func(client, seq, acked uint64) *pb.Result {
		return apply(t, m, with(client, seq, acked, put("g", "s", "v")))
	}
	var clients []uint64
	for _, bytes := range []int{0, crowdedBytes - 1000, crowdedBytes/2 + 1000, crowdedBytes/2 + 1000} {
		client := must(t, m, openClient("")).GetClient()
		want(t, write(client, 1, 0), codeOK)
		// As if it had been given many large results.
		m.state.Clients[client].AnsweredBytes += bytes
		m.state.AnsweredBytes += bytes
		clients = append(clients, client)
	}
	small, good, silent := clients[0], clients[1], clients[2:]
	propose := func() {
		t.Helper()
		for cmd := x.Next(c.Now(), 10); cmd != nil; cmd = x.Next(c.Now(), 10) {
			must(t, m, cmd)
		}
	}
	propose() // who has confirmed nothing is known only later
	want(t, write(silent[0], 2, 0), codeLimit)
	want(t, write(good, 2, 2), codeLimit)
	c.Advance(expireRetry)
	propose()
	want(t, write(good, 2, 2), codeOK)
	want(t, write(small, 2, 0), codeOK) // there is room without its own
	for _, client := range silent {
		want(t, write(client, 2, 0), codeExpired)
	}
	kept := m.state.Clients[good].AnsweredBytes + m.state.Clients[small].AnsweredBytes
	if kept != m.state.AnsweredBytes {
		t.Errorf("%d bytes are counted, %d are kept", m.state.AnsweredBytes, kept)
	}
}
