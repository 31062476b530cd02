// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

const (
	ownedAddress    = "init derives each node's addresses from hosts"
	ownedMembership = "init derives each node's identity and vote from hosts and witness"
)

// ownedSettings are those that a block may not have, each with what to do instead.
var ownedSettings = map[string]string{
	"node.node_id":             ownedMembership,
	"node.join":                ownedMembership,
	"node.bootstrap_expect":    ownedMembership,
	"node.replica":             ownedMembership,
	"node.listen":              ownedAddress,
	"node.advertise":           ownedAddress,
	"node.http_listen":         ownedAddress,
	"node.data_dir":            "mount a disk at " + dataDir + " or " + ServerDataDir + " instead",
	"node.tls":                 "init issues each node's certificate",
	"node.profile":             "use profile at the top of the file",
	"node.backup.to":           "use backup_to at the top of the file",
	"node.s3.endpoint":         "use s3_endpoint at the top of the file",
	"node.s3.credentials_file": "put the credentials into " + credentialsFile + ", next to " + FleetFile,
	"node.child.command":       "use the model's command",
	"node.child.check":         "use the model's check",
	"node.child.spare_gpus":    "use the model's spares",
	"node.child.workers":       "use the model's across",
	"node.child.head":          "use the model's across",
	"node.gate":                "write gate next to node, not in it",
	"node.instances":           "write instance next to node, not in it",
	"gate.listen":              ownedAddress,
	"gate.advertise":           ownedAddress,
	"gate.tls":                 "use gate_tls at the top of the file",
	"gate.api_keys_file":       "use keys at the top of the file",
	"gate.groups":              "use each model's paths and stateless",
	"instance.group":           "a model's group is its key in models",
	"instance.kind":            "use the model's preset",
	"instance.target":          "use the model's target, urls or health",
	"instance.version":         "use the model's version",
}

var (
	// routeSettings are those that a route has too. They go into the routes of the models that they
	// are given for, on every node.
	routeSettings = []string{
		"gate.resume", "gate.warm", "gate.balance", "gate.store_responses", "gate.client",
		"gate.fallback", "gate.fallback_key_file", "gate.fallback_model",
	}
	// sharedGateSettings are the others that application gates copy, from any member with a server.
	sharedGateSettings = []string{
		"gate.group", "gate.routes", "gate.protect", "gate.allow_paths", "gate.deny_paths",
		"gate.ignore_group_header", "gate.limits", "gate.buffer_text",
	}
	// processLimits are not copied, because they follow each process's memory.
	processLimits = []string{"gate.limits.requests", "gate.limits.kept_bytes"}
	// hostNodeSettings are for a host's own node, and not for those of its servers.
	hostNodeSettings = []string{
		"node.api_listen", "node.dead_voter_timeout", "node.backup", "node.s3", "node.restore",
	}
)

// scope is what a block applies to. The zero value is the fleet.
type scope struct {
	// group is "" unless the block is in a model.
	group string
	// host is nil unless the block is under per_host.
	host *placedHost
}

// isShared reports whether a setting is for all of a gate's routes, and application gates copy it.
func (s setting) isShared() bool {
	return s.isUnder(sharedGateSettings...) && !s.isUnder(processLimits...)
}

// checkSettings refuses the first setting that a block with this scope may not have.
func (l *layout) checkSettings(settings []setting, in scope) error {
	for _, s := range settings {
		if reason := l.refusalOf(s, in); reason != "" {
			return s.at.errorf("%s", reason)
		}
	}
	return nil
}

// refusalOf returns why a block with this scope may not have a setting, or "".
func (l *layout) refusalOf(s setting, in scope) string {
	for name, advice := range ownedSettings {
		if s.isUnder(name) {
			return "it cannot be set here: " + advice
		}
	}

	inModel := in.group != ""
	switch {
	case inModel && s.isUnder("gate.allow_paths"):
		return "use the model's paths or stateless"
	case inModel && s.isShared():
		return "it applies to the requests for all models: set it at the top of the file"
	case inModel && s.isUnder(hostNodeSettings...):
		return "it is for a host's own node: set it at the top of the file, or under per_host there"
	case inModel && s.isUnder("gate.balance") && l.Models[in.group].SinglePrimary:
		return "single_primary turns balancing off: remove one of the two"
	case in.host != nil && len(in.host.servers) == 0 && s.isUnder(instanceBlock, "node.child"):
		return "this host has no model server"
	case inModel && s.isUnder("node.child") && !l.startsServerOf(in.group):
		return "it is for a server that hanode starts, and this model has no command"
	}
	return l.refusalOfValue(s)
}

// refusalOfValue returns why a value that a single node accepts cannot work in a fleet, or "".
func (l *layout) refusalOfValue(s setting) string {
	value := s.value.Value
	switch s.name() {
	case "gate.group":
		if !slices.Contains(l.groups, value) {
			return fmt.Sprintf("%q is not a key of models: use one of %s", value, strings.Join(l.groups, ", "))
		}
	case "node.child.log":
		if value != "" && !strings.Contains(value, "{node}") {
			return "each server needs its own file: put {node} into the name, which stands for the node's ID"
		}
	}
	return ""
}

// startsServerOf reports whether any server of a group has a command.
func (l *layout) startsServerOf(group string) bool {
	return slices.ContainsFunc(l.hosts, func(host *placedHost) bool {
		return slices.ContainsFunc(host.servers, func(s *server) bool { return s.Group == group && len(s.Command) > 0 })
	})
}

// settingWarnings names the settings in which the gates of hosts with servers differ, although
// application gates copy them from any one of those.
func (l *layout) settingWarnings() (warnings []string) {
	ofHosts := maps.Clone(l.settings.ofHost)
	for key, settings := range l.settings.ofModelOnHost {
		ofHosts[key.host] = slices.Concat(ofHosts[key.host], settings)
	}
	for host, settings := range ofHosts {
		for _, s := range settings {
			if len(host.servers) > 0 && (s.isShared() || s.isUnder(routeSettings...)) {
				warnings = append(warnings, s.at.errorf("application gates copy this setting from any host with a "+
					"model server, so they may or may not get it: set it for the fleet or for a model").Error())
			}
		}
	}
	slices.Sort(warnings)
	return warnings
}
