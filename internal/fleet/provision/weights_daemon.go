// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/weights"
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

	for _, path := range weights.Paths(strings.Fields(daemon)) {
		if !slices.Contains(weights.Paths(s.Command), path) {
			return s.commandAt.errorf("%s loads %s, which the server could take for its own model: give both the same path",
				WeightsDaemonVariable, path)
		}
	}
	return nil
}
