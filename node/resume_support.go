// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/gate/proxy"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// resumeCheckTimeout bounds a check, and is the pause after one that failed.
const resumeCheckTimeout = 30 * time.Second

// watchResumeSupport checks what a server can continue whenever it becomes ready or changes its
// model, until ctx ends. The result is for status: gates check again with each client's fields.
func (n *Node) watchResumeSupport(ctx context.Context, in InstanceConfig) error {
	resumes := func(r proxy.Route) bool { return r.Resume != resume.Off && r.Resume != resume.Never }
	if n.cfg.Gate.Resume == resume.Never && !slices.ContainsFunc(n.cfg.Gate.Routes, resumes) {
		return nil
	}
	var (
		model   *pb.ModelRef
		checked bool
		retryAt time.Time
	)
	h := n.holders[in.Group]
	for retry.Sleep(ctx, time.Second) == nil {
		if !h.Awake() { // it may come back with other flags; until then the last result stands
			checked = false
			retryAt = time.Time{}
			continue
		}
		current := h.Status().Status.Model
		if proto.Equal(current, model) && (checked || time.Now().Before(retryAt)) {
			continue
		}
		support, err := checkResumeSupport(ctx, in, current)
		if err != nil {
			support = &pb.ResumeSupport{Model: current.GetName(), Detail: "the check failed: " + err.Error()}
		}
		model = current
		checked = err == nil
		retryAt = time.Now().Add(resumeCheckTimeout)
		if support != nil {
			support.Group = in.Group
			support.NodeId = n.cfg.NodeID
			support.Detail = strings.ToValidUTF8(support.GetDetail(), "?")
			n.resumeSupport.Store(in.Group, support)
		} else {
			n.resumeSupport.Delete(in.Group)
		}
	}
	return nil
}

// explainResumeSupport adds what it means for clients if a server cannot continue text although its
// group has resume.Always.
func explainResumeSupport(
	support *pb.ResumeSupport,
	settings *proxy.Settings,
) (_ *pb.ResumeSupport, warnings []string) {
	mode := cmp.Or(settings.Resume, settings.InferenceResume)
	for _, route := range settings.Routes {
		if route.Group == support.GetGroup() {
			mode = cmp.Or(route.Resume, mode)
			break
		}
	}
	if support.GetVerified() || mode != resume.Always {
		return support, nil
	}

	explained := proto.CloneOf(support)
	if !settings.StreamText {
		explained.Detail += "; chat text is buffered until it is complete (gate.buffer_text)"
		return explained, nil
	}
	explained.Detail += "; a chat stream may fail if its server is lost after the text has begun"

	// A server that renders no chat prompts gets no warning, because it may serve only embeddings.
	if strings.HasPrefix(support.GetDetail(), prefill.DoesNotContinue) {
		warnings = append(warnings, fmt.Sprintf("a chat stream of group %s fails if its server on %s is lost "+
			"after the text has begun, unless it has temperature 0 or a seed: use a chat template that "+
			"continues an assistant message, or set gate.buffer_text to deliver such responses in one piece",
			support.GetGroup(), support.GetNodeId()))
	}
	return explained, warnings
}

func checkResumeSupport(ctx context.Context, in InstanceConfig, model *pb.ModelRef) (*pb.ResumeSupport, error) {
	ctx, cancel := context.WithTimeout(ctx, resumeCheckTimeout)
	defer cancel()
	a := in.Attach
	return preset.CheckResume(ctx, a.Kind, preset.Config{
		Target:     a.Target,
		Model:      a.Model,
		Timeout:    a.Timeout,
		CAFile:     a.CAFile,
		ServerName: a.ServerName,
		KeyFile:    a.KeyFile,
	}, model)
}
