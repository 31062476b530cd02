// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestStatus_ResumeLines(t *testing.T) {
	status := &pb.StatusResponse{ResumeSupport: []*pb.ResumeSupport{
		{Group: "chat", NodeId: "n1", Model: "m", Detail: "yes"},
		{Group: "chat", NodeId: "n2", Model: "m", Detail: "yes"},
		{Group: "chat", NodeId: "n3", Model: "m", Detail: "no"},
	}}
	var out bytes.Buffer
	err := (&app{out: &out, format: formatTable}).print(status, func(t table) { statusTable(t, status) })
	if err != nil ||
		!strings.Contains(out.String(),
			"resume in chat on n1, n2 (model m): yes\nresume in chat on n3 (model m): no\n") {
		t.Errorf("%v:\n%s", err, &out)
	}
}
