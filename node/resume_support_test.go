// SPDX-License-Identifier: Apache-2.0

package node

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/proxy"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestResumeSupport_SaysWhatWouldNotSurvive(t *testing.T) {
	for name, c := range map[string]struct {
		support    prefill.Support
		streamText bool
		ending     string
		warnings   int
	}{
		"streamed":  {prefill.Support{Server: prefill.Ollama}, true, "lost after the text has begun", 1},
		"buffered":  {prefill.Support{Server: prefill.Ollama}, false, "(gate.buffer_text)", 0},
		"no chat":   {prefill.Support{}, true, "lost after the text has begun", 0},
		"continues": {prefill.Support{Server: prefill.Ollama, Text: true}, true, "with reasoning", 0},
	} {
		support := &pb.ResumeSupport{Verified: c.support.Text, Detail: c.support.String()}
		got, warnings := explainResumeSupport(support, &proxy.Settings{Resume: resume.Always, StreamText: c.streamText})
		if !strings.HasSuffix(got.GetDetail(), c.ending) || len(warnings) != c.warnings {
			t.Errorf("%s: %q with the warnings %q", name, got.GetDetail(), warnings)
		}
	}
}
