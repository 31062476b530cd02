// SPDX-License-Identifier: Apache-2.0

package state

import (
	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The API runs the state machine's own checks, to refuse a bad request before it reaches the log.

func refusal(r *pb.Result) error {
	if r == nil {
		return nil
	}
	return hastate.FromResult(r, "", 0)
}

// CheckText refuses long text, control characters and invalid UTF-8.
func CheckText(field, v string, maximum int) error { return refusal(checkText(field, v, maximum)) }

// CheckName is CheckText for a required field.
func CheckName(field, v string, maximum int) error { return refusal(checkName(field, v, maximum)) }

// CheckGroup validates a group name.
func CheckGroup(name string) error { return refusal(checkGroup(name)) }

// CheckSession validates the fields of a session, except its value.
func CheckSession(s *pb.Session) error { return refusal(checkSession(s)) }

// CheckLabels validates the labels of a session.
func CheckLabels(labels map[string]string) error { return refusal(checkLabels(labels)) }

// CheckModelRef refuses a reference that does not name a version.
func CheckModelRef(ref *pb.ModelRef) error { return refusal(checkModelRef(ref)) }

// CheckModel validates a model version.
func CheckModel(m *pb.ModelVersion) error { return refusal(checkModel(m)) }

// CheckDigest validates a model digest.
func CheckDigest(digest string) error { return refusal(checkDigest(digest)) }
