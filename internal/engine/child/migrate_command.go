// SPDX-License-Identifier: Apache-2.0

package child

import (
	"slices"
	"strings"
)

// "hactl init" of release 0.4.0 ended commands with these flags, which older model servers do not
// take. A host may still have such a command in its files.
var (
	// shutdownFlag makes an older vLLM exit. Init keeps it, because removing it restarts the server.
	shutdownFlag = []string{"--shutdown-timeout", "5"}
	// verbosityFlag makes an older llama.cpp log every prompt. Init removes it.
	verbosityFlag = []string{"--log-verbosity", "2"}
)

// endsWith reports whether a flag is the last of a command.
func endsWith(command, flag []string) bool {
	start := len(command) - len(flag)
	return start > 0 && slices.Equal(command[start:], flag)
}

// withoutRetiredFlag returns a command without shutdownFlag at its end. flag is empty if it has none.
func withoutRetiredFlag(command []string) (rest []string, flag string) {
	if !endsWith(command, shutdownFlag) {
		return command, ""
	}
	return command[:len(command)-len(shutdownFlag)], strings.Join(shutdownFlag, " ")
}

// warnOfHarmfulFlag does not drop the flag, because the operator may have written it.
func (c *Child) warnOfHarmfulFlag() {
	if endsWith(c.cfg.Command, verbosityFlag) {
		c.log.Warn("with this flag, llama.cpp from before December 2025 logs every prompt: "+
			"if 'hactl init' added it, run init again and install the result; "+
			"to keep it without this warning, write it as -lv 2",
			"flag", strings.Join(verbosityFlag, " "))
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
