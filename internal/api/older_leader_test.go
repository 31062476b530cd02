// SPDX-License-Identifier: Apache-2.0

package api

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestNameLevel(t *testing.T) {
	unknown := fmt.Errorf("%w: unknown command or field", hastate.ErrInvalid)
	labeled := &pb.AppendRequest{Id: "s", Labels: map[string]string{"a": "b"}}
	cmd := sessionCommand(nil, []*pb.SessionOp{{Op: &pb.SessionOp_Append{Append: labeled}}})

	err := nameLevel(unknown, cmd, func() uint32 { return 4 })
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "requires feature level 5") {
		t.Errorf("at level 4: %v", err)
	}
	if err := nameLevel(unknown, cmd, func() uint32 { return 5 }); !errors.Is(err, unknown) {
		t.Errorf("at level 5: %v", err)
	}
}
