// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strings"
)

// WeightsDaemonVariable has the command that hanode-weights@.service runs beside a server.
const WeightsDaemonVariable = "HASTATE_WEIGHTS_DAEMON"

// checkWeightsDaemon refuses a server that cannot work with a daemon which keeps its weights.
func (s *server) checkWeightsDaemon() error {
	daemon := s.Env[WeightsDaemonVariable]
	hasDaemon := daemon != ""
	usesDaemon := hasDaemon || s.flagValue("--load-format") == "ipc_cache"
	switch {
	case usesDaemon && rolloutPlaceholder.MatchString(s.line()+daemon):
		// vLLM compares only the names and shapes of the tensors, which two versions usually share.
		return s.commandAt.errorf("after a rollout, the server could take the old version's weights from its daemon: " +
			"write the model's path in place of {name}, {version} and {digest}")
	case !hasDaemon:
	case s.container != nil:
		return s.commandAt.errorf("a container cannot reach the sockets of %s: run the server without one",
			WeightsDaemonVariable)
	case s.isSpare():
		return s.commandAt.errorf(
			"%s would occupy the GPUs of an idle spare: set it under per_host, for hosts without spares",
			WeightsDaemonVariable,
		)
	case strings.Contains(daemon, "\\\n"):
		return s.commandAt.errorf("no shell runs %s: remove the \\ at the end of its lines", WeightsDaemonVariable)
	}
	return s.checkDaemonCommand(daemon)
}

// daemonModel matches the model in the command of vLLM's or SGLang's daemon.
var daemonModel = regexp.MustCompile(` --model(?:[-_]path)?[= ]([^\s"']+)`)

// checkDaemonCommand refuses a daemon whose weights are not those that the server needs.
func (s *server) checkDaemonCommand(daemon string) error {
	daemon = strings.Join(strings.Fields(daemon), " ")
	model := daemonModel.FindStringSubmatch(daemon)
	if model == nil || s.kind.Ranks.RankFlag == "" { // it is another program
		return nil
	}

	line := s.lineWithDashes()
	namesModel := slices.ContainsFunc(s.Command, func(argument string) bool {
		words := strings.FieldsFunc(argument, func(r rune) bool { return strings.ContainsRune(" ='\"\n", r) })
		return slices.ContainsFunc(words, func(word string) bool { return path.Clean(word) == path.Clean(model[1]) })
	})
	usesDaemon := strings.Contains(line, "ipc-cache") || strings.Contains(line, "--weight-cache-mode")
	switch {
	case !usesDaemon && s.hidesFlags():
		return nil
	case !namesModel:
		return s.commandAt.errorf("%s loads %s, which the server could take for its own model: give both the same one",
			WeightsDaemonVariable, model[1])
	case !usesDaemon:
		return s.commandAt.errorf("the server would load a second copy of the weights beside %s: "+
			"add --load-format ipc_cache for vLLM, or --weight-cache-mode client for SGLang", WeightsDaemonVariable)
	}

	for _, flag := range modelParallel {
		size, written := sizeIn(line, flag)
		daemonSize, daemonWritten := sizeIn(strings.ReplaceAll(daemon, "_", "-"), flag)
		if size != daemonSize {
			return s.commandAt.errorf("the server and %s split the model differently: give both%s",
				WeightsDaemonVariable, cmp.Or(written, daemonWritten))
		}
	}
	return nil
}
