// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// describeFleetCommand returns what a write announces that a command such as "hactl host drain" does
// over ssh, where no node sees it. ok is false for any other request.
func describeFleetCommand(req proto.Message) (action, target string, ok bool) {
	put, _ := req.(*pb.PutRequest)
	session := put.GetSession()
	what, ok := strings.CutPrefix(session.GetId(), auth.ApplyPrefix)
	action, target, _ = strings.Cut(what, "-")
	if !ok || session.GetGroup() != auth.FleetGroup {
		return "", "", false
	}

	shorten := func(text string) string {
		return quote(fmt.Sprintf("%.*s", maxValueRunes, strings.ToValidUTF8(text, "?")))
	}
	switch action {
	case "revision":
		action = "apply"
		target = "revision=" + shorten(target)
	case "restart":
		target = "model=" + shorten(target)
	case "drain", "resume", "reboot":
		target = "host=" + shorten(target)
	default:
		return "", "", false
	}
	if session.GetOwner() != "" {
		target += " operator=" + shorten(session.GetOwner())
	}
	return action, target, true
}
