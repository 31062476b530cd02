// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// resumeCheckTimeout bounds a check, and is the pause after one that failed.
const resumeCheckTimeout = 30 * time.Second

// watchResumeSupport checks what a server can continue whenever it becomes ready or changes its
// model, until ctx ends. The result is for status: gates check again with each client's fields.
func (n *Node) watchResumeSupport(ctx context.Context, in InstanceConfig) error {
	resumes := func(r gate.Route) bool { return r.Resume != resume.Off && r.Resume != resume.Never }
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
