// SPDX-License-Identifier: Apache-2.0

//go:build process

package inject

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func entry(t *testing.T, commands ...*pb.Command) []byte {
	t.Helper()
	b, err := proto.Marshal(&pb.Entry{Commands: commands})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// An entry with a Grant waits until it is let go, and others pass; or all wait.
func TestState_Hold(t *testing.T) {
	cfg, set := socket(t)
	renew := &pb.Command{Op: &pb.Command_Renew{Renew: &pb.RenewBatch{Holder: "n1"}}}
	grant := &pb.Command{Op: &pb.Command_Grant{Grant: &pb.Grant{Group: "g"}}}
	cfg.Faults.Entry(entry(t, renew, grant))
	ok(t, set(State{Hold: HoldGrants}))
	ok(t, set(State{Hold: HoldGrants, WallOffsetMS: 1})) // the same hold goes on
	cfg.Faults.Entry(entry(t, renew))
	cfg.Faults.Entry([]byte("no entry"))
	done := make(chan struct{})
	go func() {
		cfg.Faults.Entry(entry(t, renew, grant))
		close(done)
	}()
	hangs(t, done)
	ok(t, set(State{}))
	<-done
	cfg.Faults.Entry(entry(t, grant))

	ok(t, set(State{Hold: HoldEntries}))
	done = make(chan struct{})
	go func() {
		cfg.Faults.Entry(entry(t, renew))
		close(done)
	}()
	hangs(t, done)
	ok(t, set(State{}))
	<-done
}
