// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestVersionWarning(t *testing.T) {
	v1 := &pb.ModelRef{Name: "m", Version: "v1"}
	for _, test := range []struct {
		required          *pb.ModelRef
		declared, weights string
		warns             bool
	}{
		{v1, "m:v2", "/srv/v2", true},
		{v1, "m:v1", "/srv/v1", false},
		{v1, "", "/srv/v2", false},
		{v1, "m:v2", "/srv/{version}", false},
		{nil, "m:v2", "/srv/v2", false},
	} {
		group := &pb.Group{Name: "chat", DesiredModel: test.required}
		got := versionWarning(group, nil, test.declared, []string{"serve", test.weights})
		if (got != "") != test.warns || test.warns && !strings.Contains(got, "hactl group set chat --model m:v2") {
			t.Errorf("%+v: %q", test, got)
		}
	}
}
