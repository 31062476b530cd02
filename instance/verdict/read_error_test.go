// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/instance/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestReadError_FromBeforeTheStartIsNotReported(t *testing.T) {
	j := New(Limits{}.WithDefaults())
	now := time.Now()
	j.Progress(now, now, preset.Progress{}, errors.New("connection refused"))
	j.Look(now, preset.Look{Reach: preset.Answered, State: pb.InstanceState_INSTANCE_STATE_READY})
	if reason := j.Verdict().Reason; reason != "" {
		t.Errorf("a server that has just started has the warning %q", reason)
	}
	j.Progress(now, now, preset.Progress{}, errors.New("status 500"))
	if reason := j.Verdict().Reason; !strings.Contains(reason, "status 500") {
		t.Errorf("the warning %q lacks the current error", reason)
	}
}
