// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestPromoteError_LastsUntilResolved(t *testing.T) {
	for name, resolve := range map[string]func(*failing){
		"success": func(f *failing) {
			f.do(time.Minute, f.grant(f.epoch+1, f.epoch+1))
			f.do(time.Minute, evPromoted{epoch: f.epoch + 1})
		},
		"restart": func(f *failing) {
			f.is(time.Minute, pb.InstanceState_INSTANCE_STATE_DOWN)
			f.is(time.Minute, pb.InstanceState_INSTANCE_STATE_READY)
		},
	} {
		f := &failing{script: newScript(t, false)}
		f.fails(0, false)
		why := f.m.refusal(
			at(ms),
			&peerpb.NominateRequest{Nomination: 9, Epoch: f.epoch},
		)
		if !strings.HasSuffix(
			why,
			": out of memory",
		) {
			t.Errorf("%s: the back-off reason is %q", name, why)
		}
		if !f.consents(time.Minute) || f.m.promoteErr != "out of memory" {
			t.Errorf("%s: after the back-off it must be a candidate and keep the error, has %q", name, f.m.promoteErr)
		}
		resolve(f)
		if f.m.promoteErr != "" {
			t.Errorf("%s: the error %q remains", name, f.m.promoteErr)
		}
	}
}

func TestPromoteError_NotTheInstancesFault(t *testing.T) {
	failed := errors.New("context canceled")
	for name, tc := range map[string]struct {
		at    time.Duration
		event evPromoted
	}{
		"lapsed before the call":  {event: evPromoted{err: errLapsed}},
		"too little lease left":   {event: evPromoted{err: failed, late: true}},
		"expired during the call": {at: time.Minute, event: evPromoted{err: failed}},
		"superseded":              {event: evPromoted{err: &hastate.FencedError{Epoch: 1, NewestEpoch: 2}}},
	} {
		f := &failing{script: newScript(t, false)}
		if !f.consents(0) {
			t.Fatal("no consent")
		}
		f.do(0, f.grant(1, 1))
		tc.event.epoch = 1
		f.do(tc.at, tc.event)
		if f.m.promoteErr != "" {
			t.Errorf("%s: the error %q is kept", name, f.m.promoteErr)
		}
	}
}
