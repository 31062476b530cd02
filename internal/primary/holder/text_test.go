// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"strings"
	"testing"
	"unicode"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// What a server or an error says must not keep a record out of the log, which
// refuses long texts and control characters.
func TestTextsFitTheLog(t *testing.T) {
	long := "CUDA error:\n\tat load\r\n" + strings.Repeat("\u00e4", hastate.MaxTextBytes)
	m := sanitizeModel(&pb.ModelRef{Name: long, Version: long, Digest: long})
	for _, c := range []struct {
		text  string
		limit int
	}{
		{input.RecordText(long), hastate.MaxTextBytes},
		{m.GetName(), hastate.MaxNameBytes},
		{m.GetVersion(), hastate.MaxNameBytes},
		{m.GetDigest(), hastate.MaxTextBytes},
	} {
		if len(c.text) > c.limit || strings.ContainsFunc(c.text, unicode.IsControl) ||
			strings.ToValidUTF8(c.text, "?") != c.text {
			t.Errorf("%d bytes, %d are allowed: %q", len(c.text), c.limit, c.text)
		}
		if !strings.HasPrefix(c.text, "CUDA error:  at load  ") {
			t.Errorf("it does not say what it was: %q", c.text)
		}
	}
	if !strings.HasSuffix(input.RecordText(long), "…") || input.RecordText("no answer") != "no answer" {
		t.Errorf("it does not show whether it was cut: %q", input.RecordText(long))
	}
	if sanitizeModel(nil) != nil {
		t.Error("a server that names no model names one")
	}
}

// An instance that has got its model after all, and lost it later, does not lack it for the reason
// of then.
func TestLacks_IsOfNow(t *testing.T) {
	s := newScript(t, false)
	want := &pb.ModelRef{Name: "m", Version: "1", Digest: "sha256:a"}
	s.m.record = &pb.Group{Name: "g", DesiredModel: want}
	s.do(0, evLoadFailed{digest: want.GetDigest(), why: "out of memory"})
	if why := s.m.whyLacksModel(); why != "out of memory" {
		t.Fatalf("it says %q", why)
	}
	s.do(0, evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_READY, Model: want}})
	s.do(0, evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_LIVE}})
	if why := s.m.whyLacksModel(); why != "" {
		t.Errorf("it was started anew, and says %q", why)
	}
	s.do(0, evLoadFailed{digest: "sha256:b", why: "not found"})
	if why := s.m.whyLacksModel(); why != "" {
		t.Errorf("another model is wanted by now, and it says %q", why)
	}
	s.do(0, evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_READY, Model: want}})
	s.do(0, evLoadFailed{digest: want.GetDigest(), why: "no answer in time"})
	if why := s.m.whyLacksModel(); why != "" {
		t.Errorf("it has the model, and says %q", why)
	}
}
