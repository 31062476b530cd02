// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/engine/kinds"
)

// slotPorts are the ports that a slot reserves for its server.
type slotPorts struct {
	// first is {port}.
	first string
	// second is {port2}, which is for gRPC.
	second string
	// third is {port3}, which is for metrics.
	third string
}

func portsOfSlot(slot int) slotPorts {
	return slotPorts{
		first:  strconv.Itoa(serverBasePort + slot),
		second: strconv.Itoa(secondBasePort + slot),
		third:  strconv.Itoa(thirdBasePort + slot),
	}
}

// settingValue returns the last value that the server's line gives a flag or a variable, or "".
func (s *server) settingValue(name string) string {
	if name == "" {
		return ""
	}
	setting := regexp.MustCompile(`(?:^|\s)` + regexp.QuoteMeta(name) + `[= ]["']?([^\s"';]+)`)
	matches := setting.FindAllStringSubmatch(s.line(), -1)
	if len(matches) == 0 {
		return ""
	}
	return matches[len(matches)-1][1]
}

// settingPort returns the port that the server's line gives a flag or a variable, or "".
func (s *server) settingPort(name string) string {
	value := s.settingValue(name)
	if _, err := strconv.ParseUint(value, 10, 16); err != nil {
		return "" // it is missing, or a shell variable
	}
	return value
}

// acceptsPortSettings reports whether init can move the ports of a server that has several. A
// variable passes through a script, and a flag does not.
func (s *server) acceptsPortSettings() bool {
	ports := s.kind.Ports
	if ports.HTTP == "" || len(s.Command) == 0 || s.Verbatim || s.Target != "" {
		return false
	}
	return s.kind.Program == "" || s.launches(s.kind.Program)
}

// needsSlotPorts reports whether a new server with several ports gets those of its slot. One that
// is alone on its default ports keeps them, because a file that init cannot see may name them.
// asWritten is its line with the placeholders.
func (s *server) needsSlotPorts(asWritten string) bool {
	leavesDefaultPort := s.bridged() || strings.Contains(asWritten, "{port}")
	return s.isNew && !s.KeepsAddress && (leavesDefaultPort || s.sharesMachine)
}

// moveToSlotPorts sets each port of a server with several that its line does not set.
func (s *server) moveToSlotPorts(asWritten string, slot slotPorts) {
	set := func(setting, placeholder, port string) {
		switch {
		case s.settingValue(setting) != "" || strings.Contains(asWritten, placeholder):
		case isFlag(setting):
			s.addFlags(setting, port)
		default:
			s.Env[setting] = port
		}
	}
	set(s.kind.Ports.HTTP, "{port}", slot.first)
	set(kinds.Of(s.Preset).GRPC.Flag, "{port2}", slot.second)
	set(s.kind.Ports.Metrics, "{port3}", slot.third)
}

// findFurtherPorts sets GRPCAddress and MetricsURL if the server's line shows where they are.
func (s *server) findFurtherPorts(asWritten string, slot slotPorts) {
	grpc := kinds.Of(s.Preset).GRPC
	grpcPort := s.settingPort(grpc.Flag)
	metricsPort := s.settingPort(s.kind.Ports.Metrics)

	// A placeholder stands for its usual purpose, unless a setting gives it the other one.
	if grpcPort == "" && strings.Contains(asWritten, "{port2}") && metricsPort != slot.second {
		grpcPort = slot.second
	}
	hasMetricsPort := s.kind.Ports.Metrics != ""
	if metricsPort == "" && hasMetricsPort && strings.Contains(asWritten, "{port3}") && grpcPort != slot.third {
		metricsPort = slot.third
	}

	if s.bridged() {
		grpcPort = s.publishFurtherPort(slot.second, cmp.Or(grpcPort, grpc.Port))
		metricsPort = s.publishFurtherPort(slot.third, cmp.Or(metricsPort, s.kind.Ports.DefaultMetrics))
	}

	host := hostOf(s.hostPort())
	if grpcPort != "" {
		s.GRPCAddress = net.JoinHostPort(host, grpcPort)
	}
	if metricsPort != "" {
		s.MetricsURL = "http://" + net.JoinHostPort(host, metricsPort) + "/metrics"
	}
}

// publishFurtherPort returns the host's port that leads to a container's gRPC or metrics port, or
// "". If the command does not publish that port, it adds an option that does, where it may.
func (s *server) publishFurtherPort(slotPort, containerPort string) string {
	if containerPort == "" {
		return ""
	}
	for _, mapping := range s.portMappings() {
		if mapping.containerPort == containerPort || mapping.hostPort == containerPort && containerPort == slotPort {
			return mapping.hostPort
		}
	}
	if !s.HasSlotPorts && containerPort != slotPort {
		return ""
	}
	s.addContainerOptions("-p", "127.0.0.1:"+slotPort+":"+containerPort)
	return slotPort
}

// portWarnings warns of the further ports, such as for gRPC, on which a server would collide with a
// neighbor that has the same preset.
func (s *server) portWarnings(neighbors []*server) (warnings []string) {
	rivals := slices.DeleteFunc(slices.Clone(neighbors), func(other *server) bool { return !s.isRival(other) })
	if len(rivals) == 0 {
		return nil
	}

	if s.derivesPorts() {
		warnings = append(warnings, fmt.Sprintf("with DP attention, servers on one host collide on their other ports: "+
			"give each its own %s, at least 32 ports apart", s.kind.RendezvousFlag))
	}
	grpcPort := kinds.Of(s.Preset).GRPC.Port
	if s.usesDefaultGRPCPort() && slices.ContainsFunc(rivals, (*server).usesDefaultGRPCPort) {
		warnings = append(warnings, fmt.Sprintf(
			"servers on one host collide on the gRPC port %s and on their metrics port: "+
				"give them {port2} and {port3}, or run them in containers", grpcPort))
	}
	return warnings
}

func (s *server) usesDefaultGRPCPort() bool {
	grpc := kinds.Of(s.Preset).GRPC
	return grpc.Port != "" && s.GRPCAddress == "" && s.settingValue(grpc.Flag) == ""
}

// isRival reports whether another server on the same machine has the same default ports.
func (s *server) isRival(other *server) bool {
	return other != s && other.Preset == s.Preset && s.usesHostPorts() && other.usesHostPorts()
}

// usesHostPorts reports whether hanode starts the server in the host's own network.
func (s *server) usesHostPorts() bool { return len(s.Command) > 0 && !s.bridged() }
