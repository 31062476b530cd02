// SPDX-License-Identifier: Apache-2.0

package hastate_test

import (
	"errors"
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
)

func TestReason(t *testing.T) {
	full := fmt.Errorf("%w: out of memory", hastate.ErrPrecondition)
	for _, tc := range []struct {
		err  error
		want string
	}{
		{nil, ""},
		{hastate.ErrPrecondition, "precondition failed"},
		{full, "out of memory"},
		{
			fmt.Errorf("%w: load llama:v8: %w",
				hastate.ErrInvalid, fmt.Errorf("%w: %w", hastate.ErrPrecondition, full)),
			"load llama:v8: out of memory",
		},
		{
			fmt.Errorf("promote n2: %w", status.Error(codes.FailedPrecondition, full.Error())),
			"promote n2: out of memory",
		},
		{
			errors.New(`join: connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:1: ` +
				`connect: connection refused"`),
			`join: "dial tcp 127.0.0.1:1: connect: connection refused"`,
		},
		{errors.Join(full, full), "out of memory\nout of memory"},
		{fmt.Errorf("%w: no such model", hastate.ErrNotFound), "not found: no such model"}, // that is the point
		{errors.New("the precondition failed: no disk"), "the precondition failed: no disk"},
	} {
		if got := hastate.Reason(tc.err); got != tc.want {
			t.Errorf("Reason(%v) = %q, want %q", tc.err, got, tc.want)
		}
	}
	// On its way through two nodes an error gathers nothing.
	passed := hastate.FromStatus(hastate.ToStatus(fmt.Errorf("%w: at n1: %w",
		hastate.ErrPrecondition, hastate.FromStatus(hastate.ToStatus(full)))))
	if passed.Error() != "at n1: out of memory" || !errors.Is(passed, hastate.ErrPrecondition) {
		t.Errorf("passed on twice it is %q", passed)
	}
}
