// SPDX-License-Identifier: Apache-2.0

package state_test

import (
	"strings"
	"testing"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestRequestIDsAreChecked(t *testing.T) {
	m := newMachine(t)
	c := must(t, m, openClient("")).GetClient()
	for name, tc := range map[string]struct {
		client, seq, acked uint64
		code               pb.ResultCode
	}{
		"no client":      {0, 1, 0, codeInvalid},
		"no seq":         {c, 0, 0, codeInvalid},
		"acks itself":    {c, 3, 4, codeInvalid},
		"unknown client": {c + 100, 1, 0, codeExpired},
	} {
		revision := m.Revision()
		r := want(t, apply(t, m, with(tc.client, tc.seq, tc.acked, put("g", "s", "v"))), tc.code)
		if m.Revision() != revision || r.GetRevision() != revision || r.GetIndex() == 0 {
			t.Errorf("%s: %v", name, r)
		}
	}
	want(t, apply(t, m, openClient(strings.Repeat("x", hastate.MaxTextBytes+1))), codeLimit)
}

func TestClientsAreBounded(t *testing.T) {
	m := newMachine(t)
	for range hastate.MaxClients / 4000 {
		cmds := make([]*pb.Command, 4000)
		for i := range cmds {
			cmds[i] = openClient("")
		}
		must(t, m, cmds...)
	}
	want(t, apply(t, m, openClient("")), codeLimit)
}
