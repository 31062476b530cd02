// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/kinds"
)

const (
	presetGRPCHealth  = "grpc-health"
	presetStateful    = "stateful"
	defaultHealthPath = "/health"
)

// ownPresets are for programs of which hastate knows only how to check their health.
var ownPresets = []string{adapter.KindHTTP, adapter.KindTCP, presetGRPCHealth, adapter.KindGRPC, presetStateful}

// isOwn reports whether the model has one of ownPresets.
func (m Model) isOwn() bool { return slices.Contains(ownPresets, m.Preset) }

// CanBeWarmed reports whether the model's servers may get copies of clients' requests.
func (m Model) CanBeWarmed() bool { return kinds.Of(m.Preset).TextEngine }

// presetNames returns the presets that a model may have.
func presetNames() []string { return slices.Concat(kinds.InferenceNames(), ownPresets) }

// impliedPreset returns the preset of a model that names none, or "".
func (m Model) impliedPreset() string {
	if m.Health != "" || len(m.Paths)+len(m.Stateless) > 0 {
		return adapter.KindHTTP
	}
	return ""
}

// checkOwnKeys checks health, paths and stateless.
func (m *Model) checkOwnKeys(at position) error {
	if err := checkPathPatterns(m.Paths, at.key("paths")); err != nil {
		return err
	}
	if err := checkPathPatterns(m.Stateless, at.key("stateless")); err != nil {
		return err
	}

	switch {
	case m.Health == "" || m.Preset == presetGRPCHealth:
	case m.Preset != adapter.KindHTTP:
		return at.key("health").errorf("preset %s has its own health check: remove this key, or use preset http",
			m.Preset)
	case !isRequestPath(m.Health):
		return at.key("health").errorf("write %q as a path, such as %s", m.Health, defaultHealthPath)
	}
	return nil
}

// isRequestPath reports whether a text is an absolute path, with or without a query.
func isRequestPath(text string) bool {
	_, err := url.ParseRequestURI(text)
	return err == nil && strings.HasPrefix(text, "/") && !strings.ContainsAny(text, " #")
}

// checkPathPatterns checks the items of allow_paths, paths or stateless.
func checkPathPatterns(patterns []string, at position) error {
	for i, pattern := range patterns {
		if !pathPattern.MatchString(pattern) {
			return at.item(i).errorf("write %q like /predict, POST:/models/*/run or GET:/ui/**", pattern)
		}
	}
	return nil
}

// ProbeTarget returns where the server's node checks its health.
func (s *server) ProbeTarget() string {
	switch s.Preset {
	case adapter.KindHTTP:
		return s.Target + cmp.Or(s.Health, defaultHealthPath)
	case adapter.KindTCP:
		return s.hostPort()
	case presetGRPCHealth, adapter.KindGRPC:
		return cmp.Or(s.GRPCAddress, s.hostPort())
	case presetStateful:
		return "127.0.0.1:" + portsOfSlot(s.Slot).second
	}
	return s.Target
}

// Address returns where the gate sends requests, or "" if the node derives that from ProbeTarget.
func (s *server) Address() string {
	probesSecondPort := s.Preset == presetGRPCHealth && s.GRPCAddress != ""
	if s.Kind() == adapter.KindGRPC || probesSecondPort {
		return s.hostPort()
	}
	return ""
}

// hostPort returns the host and the port of the completed Target.
func (s *server) hostPort() string {
	target, err := url.Parse(s.Target)
	if err != nil {
		return "" // checkTarget has refused it
	}
	return target.Host
}

// FencesAtGate reports whether the node must be told to fence the server at its gate. It does that
// by default only for a known model server on loopback.
func (s *server) FencesAtGate() bool { return s.Remote || s.isOwn() }

// BlindCanary reports whether the server has no counters, so that only requests can show a hang.
func (s *server) BlindCanary() bool {
	return s.kind.BlindCanary || s.Preset == adapter.KindHTTP || s.Preset == adapter.KindTCP
}
