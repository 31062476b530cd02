// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/kinds"
)

// server is one model server. The templates read its exported fields and methods.
type server struct {
	// Model has the values for this server's host. complete adds to its Command, Env and Target.
	Model
	serverRecord
	// Name is unique on the host. It also names the unit and the directory of the server's node.
	Name string
	// Remote is set if the server is one of the model's URLs, which hanode does not start.
	Remote bool

	// gpus are the server's GPUs, separated by commas. It is empty if the file gives it none.
	gpus string
	// served is the model name in the requests that it gets, or "" if it gets the client's.
	served string
	// commandAt is the position for errors about the command, and about the server as a whole.
	commandAt position
	// targetAt is the position for errors about the target.
	targetAt position
	// spareAt is the position of a spare's GPUs. It is nil unless the server is a spare.
	spareAt *position
	// rank is nil unless the server is one part of a server across hosts.
	rank *rank

	// isNew is set if the last run did not have the server.
	isNew bool
	// sharesMachine is set if another server with the same preset runs on the same machine.
	sharesMachine bool

	// The remaining fields are set by complete.

	// GRPCAddress is where the server has gRPC, or "" if the node is to derive that.
	GRPCAddress string
	// MetricsURL is where the server has its metrics, or "" if the node is to derive that.
	MetricsURL string
	// writtenCommand is the command as the file has it.
	writtenCommand []string
	// kind has the facts about the server's preset.
	kind kinds.Init
	// container is the parsed command if that is "docker run" or "podman run", and otherwise nil.
	container *container.Run
	// port is that of Target.
	port int
	// wantsCertificate is set if the command or a variable has certsPlaceholder.
	wantsCertificate bool
	// addedFlags are the words that were appended to the command.
	addedFlags []string
	// boundBy are the flags and variables that bindToLoopback has set.
	boundBy []string
	// completionWarnings are the warnings about the command that complete has found.
	completionWarnings []string
}

func (s *server) isSpare() bool { return s.spareAt != nil }

// line returns the server's variables and its command as one string, for patterns to search.
func (s *server) line() string {
	var words []string
	for _, name := range slices.Sorted(maps.Keys(s.Env)) {
		if name != WeightsDaemonVariable { // its flags are not the server's
			words = append(words, name+"="+s.Env[name])
		}
	}
	return strings.Join(append(words, s.Command...), " ")
}

var portArgument = regexp.MustCompile(`(?:--port[= ]|--http-port[= ]|LLAMA_ARG_PORT=|OLLAMA_HOST=\S*:)(\d+)`)

// CommandPort returns the port that a server's command names, or "".
func CommandPort(command []string) string {
	if match := portArgument.FindStringSubmatch(strings.Join(command, " ")); match != nil {
		return match[1]
	}
	return ""
}

// hasFlag reports whether a command has a flag as a whole word, even inside a shell command. It
// reads _ as -, as vLLM does.
func hasFlag(command []string, flag string) bool {
	line := strings.NewReplacer("_", "-", "=", " ", ";", " ").Replace(strings.Join(command, " "))
	return slices.Contains(strings.Fields(line), flag)
}

func (s *server) hasAnyFlag(flags ...string) bool {
	return slices.ContainsFunc(flags, func(flag string) bool { return hasFlag(s.Command, flag) })
}

// isDirect reports whether words at the end of the command go to the server itself, and not to a
// script or another program that wraps it.
func (s *server) isDirect() bool {
	return s.runsOfficialImage() || slices.ContainsFunc(s.kind.Launchers, s.launches)
}

// launches reports whether the command has a launcher's words in a row, such as "vllm serve",
// whatever their directories are.
func (s *server) launches(launcher string) bool {
	words := "\n"
	for _, argument := range s.Command {
		words += path.Base(argument) + "\n"
	}
	return strings.Contains(words, "\n"+strings.ReplaceAll(launcher, " ", "\n")+"\n")
}

// runsOfficialImage reports whether the server is a container of the preset's image, with that
// image's own entry point.
func (s *server) runsOfficialImage() bool {
	if s.container == nil || s.kind.Image == "" {
		return false
	}
	return strings.Contains(s.container.Image, s.kind.Image) && s.container.Values("--entrypoint") == nil
}

// takesFlags reports whether init may append flags to the command. It may not with --config,
// because they would override the flags in that file.
func (s *server) takesFlags() bool {
	return s.isDirect() && !s.Verbatim && !s.hasAnyFlag("--config")
}

// hidesFlags reports whether the server's flags may be in a script, an image or a file.
func (s *server) hidesFlags() bool {
	wrapped := len(s.kind.Launchers) > 0 && !s.isDirect()
	return wrapped || s.hasAnyFlag("--config")
}

// bridged reports whether the server is a container with its own network.
func (s *server) bridged() bool {
	return s.container != nil && !slices.Contains(s.container.Values("--network", "--net"), "host")
}

// dpAttention matches the flags with which SGLang binds further ports.
var dpAttention = regexp.MustCompile(` --(?:enable-dp-attention|attn-dp-size|attention-data-parallel-size)\b`)

// derivesPorts reports whether the server binds further ports of the host, at fixed offsets from
// its own. Those overlap with the ports of a server in the next slot.
func (s *server) derivesPorts() bool {
	if s.kind.RendezvousFlag == "" || s.bridged() {
		return false
	}
	return dpAttention.MatchString(s.line()) && !s.hasAnyFlag(s.kind.RendezvousFlag, "--nccl-init-addr")
}

// needsName reports whether the server may not know its model by the name that requests will have.
func (s *server) needsName() bool {
	// With the key model, the operator has said which name the server has.
	if s.served == "" || s.served == s.Model.Model {
		return false
	}
	return len(s.kind.NameFlags) > 0 && !s.hasAnyFlag(s.kind.NameFlags...)
}

// ProbeModel returns the model that the node probes and keeps loaded, or "" for the first that the
// server lists. For the gRPC health service, it is the name of the service.
func (s *server) ProbeModel() string {
	if s.Preset == presetGRPCHealth {
		return s.Health
	}
	if s.isOwn() {
		return ""
	}
	if s.kind.NeedsModel || s.Remote {
		return cmp.Or(s.Model.Model, s.served)
	}
	return s.Model.Model
}
