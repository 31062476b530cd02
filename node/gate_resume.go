// SPDX-License-Identifier: Apache-2.0

package node

import (
	"slices"

	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// inference implements routing.Live.Inference. A preset reports its name as the engine, so a node
// without an instance knows it too.
func (s groupsSeen) inference(group string) bool {
	for _, in := range s.n.cfg.Instances {
		if in.Group == group {
			return adapter.IsInferencePreset(in.Attach.Kind)
		}
	}
	return slices.ContainsFunc(s.n.machine.Instances(group), func(in *pb.Instance) bool {
		return adapter.IsInferencePreset(in.GetEngine())
	})
}

// kind implements routing.Live.Kind.
func (s groupsSeen) kind(group string) (kind string) {
	for _, in := range s.n.machine.Instances(group) {
		switch engine := in.GetEngine(); {
		case engine == "": // its node has not reached it yet
		case kind != "" && engine != kind:
			return ""
		default:
			kind = engine
		}
	}
	return kind
}

// model implements routing.Live.Model.
func (s groupsSeen) model(group, node string) string { return modelID(s.loaded(group, node)) }

// label implements routing.Live.Label.
func (s groupsSeen) label(group, node string) string { return modelLabel(s.loaded(group, node)) }

// loaded returns the model of a node's server, or nil. One that is down or has failed reports no model, or
// one without its digest.
func (s groupsSeen) loaded(group, node string) *pb.ModelRef {
	in, _ := s.n.machine.Instance(group, node)
	switch in.GetState() {
	case pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_WARM,
		pb.InstanceState_INSTANCE_STATE_DRAINING:
		return in.GetModel()
	default:
		return nil
	}
}

func modelID(m *pb.ModelRef) string {
	if digest := m.GetDigest(); digest != "" {
		return digest
	}
	return modelLabel(m)
}

func modelLabel(m *pb.ModelRef) string { return m.GetName() + ":" + m.GetVersion() }

// modelVersion implements serverside.Instance.Version. A server with several models in memory has none,
// unless the configuration declares one, because a request may have used any of them.
func (n *Node) modelVersion(in InstanceConfig) string {
	status := n.holders[in.Group].Status().Status
	declared := in.Version != nil
	if status.Model.GetVersion() == "" || len(status.Models) > 1 && !declared {
		return ""
	}
	if !declared && in.Attach.Kind != adapter.KindGRPC {
		// Such a server may load models on demand, unless its group requires a version.
		group, _ := n.machine.Group(in.Group)
		if group.GetDesiredModel() == nil {
			return ""
		}
	}
	return status.Model.GetName() + ":" + status.Model.GetVersion()
}
