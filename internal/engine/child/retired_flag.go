// SPDX-License-Identifier: Apache-2.0

package child

import (
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/kinds"
)

// withoutRetiredFlag returns a command without the last flag, if 'hactl init' of release 0.4.0
// added such a flag. Otherwise flag is empty.
func withoutRetiredFlag(command []string) (rest []string, flag string) {
	for _, kind := range kinds.All() {
		retired := kind.Init.RetiredFlag
		if n := len(command) - len(retired); n > 0 && len(retired) > 0 && slices.Equal(command[n:], retired) {
			return command[:n], strings.Join(retired, " ")
		}
	}
	return command, ""
}

// warnOfHarmfulFlag does not drop the flag, because the operator may have written it.
func (c *Child) warnOfHarmfulFlag() {
	_, flag := withoutRetiredFlag(c.cfg.Command)
	for _, kind := range kinds.All() {
		if kind.Init.RetiredFlagHarms && strings.Join(kind.Init.RetiredFlag, " ") == flag {
			c.log.Warn("with this flag, llama.cpp from before December 2025 logs every prompt: "+
				"if 'hactl init' added it, run init again and install the result; "+
				"to keep it without this warning, write it as -lv 2",
				"flag", flag)
		}
	}
}

// dropRejectedFlag reports whether the server has just exited because it does not know a retired
// flag. Later starts leave the flag out.
func (c *Child) dropRejectedFlag() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, flag := withoutRetiredFlag(c.cfg.Command)
	rejects := func(line string) bool { return strings.HasSuffix(line, "error: unrecognized arguments: "+flag) }
	if flag == "" || c.flagDropped || !slices.ContainsFunc(lastLines(c.tail.lines()), rejects) {
		return false
	}
	c.flagDropped = true
	c.log.Warn("the model server does not know a flag that an earlier 'hactl init' added; starting it without",
		"flag", flag)
	return true
}

// command returns what the next start runs. mu must be held.
func (c *Child) command() ([]string, error) {
	command := c.cfg.Command
	if c.flagDropped {
		command, _ = withoutRetiredFlag(command)
	}
	return fill(command, c.model)
}
