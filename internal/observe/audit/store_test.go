// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestStore_ReportsOnlyLastingErrors(t *testing.T) {
	broken := errors.New("broken")
	for name, c := range map[string]struct {
		failures  int
		leader    bool
		result    pb.ResultCode
		want      error
		proposals int
	}{
		"a short failure": {
			failures:  maxAttempts - 1,
			leader:    true,
			result:    pb.ResultCode_RESULT_CODE_OK,
			proposals: maxAttempts,
		},
		"a lasting failure":  {failures: 1000, leader: true, want: broken, proposals: maxAttempts},
		"a long quorum loss": {failures: 1000, result: pb.ResultCode_RESULT_CODE_OK, proposals: 1001},
		"a refusal": {
			leader:    true,
			result:    pb.ResultCode_RESULT_CODE_INVALID,
			want:      hastate.ErrInvalid,
			proposals: 1,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, s, _ := newRecorder(2)
			r.Record(pause)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			proposals := 0
			err := r.Store(ctx, Cluster{
				Read:      s.read,
				HasLeader: func() bool { return c.leader },
				Propose: func(context.Context, *pb.Command) (*pb.Result, error) {
					proposals++
					if proposals <= c.failures {
						return nil, broken
					}
					if c.want == nil {
						cancel()
					}
					return &pb.Result{Code: c.result}, nil
				},
			})
			if !errors.Is(err, c.want) || proposals != c.proposals {
				t.Errorf("%s: got %v after %d proposals, want %v after %d", name, err, proposals, c.want, c.proposals)
			}
		})
	}
}
