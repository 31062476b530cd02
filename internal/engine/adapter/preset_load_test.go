// SPDX-License-Identifier: Apache-2.0

package adapter_test

import (
	"errors"
	"testing"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestPreset_Load(t *testing.T) {
	e := newEngine()
	e.probe.State = warm
	in, ctx := attach(t, e, nil), within(t, patience)
	if err := in.Load(ctx, nil); err != nil || e.count("wake") != 1 {
		t.Fatalf("a server that sleeps was not woken: %v", err)
	}
	if err := in.Load(ctx, &pb.ModelRef{Name: "n"}); err != nil || e.count("load n") != 1 {
		t.Fatal(err)
	}
	e.set(func(e *engine) { e.canary = errors.New("it fails each request") })
	wantIs(t, in.Load(ctx, &pb.ModelRef{Name: "n"}), hastate.ErrPrecondition)
	e.set(func(e *engine) { e.load = preset.ErrUnsupported })
	wantIs(t, in.Load(ctx, &pb.ModelRef{Name: "n"}), hastate.ErrPrecondition)
	wantIs(t, in.Load(ctx, nil), hastate.ErrPrecondition)
}
