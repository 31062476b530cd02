// SPDX-License-Identifier: Apache-2.0

package child

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// Unwrap splits a command of the form "env NAME=VALUE... PROGRAM ARGS". Any other is returned as it
// is.
func Unwrap(command []string) (variables, program []string) {
	if len(command) > 0 && filepath.Base(command[0]) == "env" {
		i := slices.IndexFunc(command[1:], func(word string) bool { return !strings.Contains(word, "=") })
		if i >= 0 && !strings.HasPrefix(command[i+1], "-") {
			return command[1 : i+1], command[i+1:]
		}
	}
	return nil, command
}

// environmentBin returns the bin directory of the Python or conda environment that a command's
// program is in, or "". uv and pipx install a symbolic link to the program.
func environmentBin(command []string) string {
	_, program := Unwrap(command)
	path, err := exec.LookPath(program[0])
	if err != nil {
		return ""
	}
	target, _ := filepath.EvalSymlinks(path)
	for _, file := range []string{path, target} {
		bin, _ := filepath.Abs(filepath.Dir(file))
		for _, marker := range []string{"pyvenv.cfg", "conda-meta"} {
			if _, err := os.Stat(filepath.Join(bin, "..", marker)); err == nil {
				return bin
			}
		}
	}
	return ""
}

// serverEnviron is this process's environment with the server's own programs first on PATH, as
// after "activate". vLLM and SGLang run ninja and compilers from there.
func serverEnviron(command []string) []string {
	environ := os.Environ()
	bin := environmentBin(command)
	if bin == "" {
		return environ
	}
	environ = slices.DeleteFunc(environ, func(v string) bool { return strings.HasPrefix(v, "PATH=") })
	return append(environ, "PATH="+strings.TrimSuffix(bin+":"+os.Getenv("PATH"), ":"))
}

// inheritedEnviron is this process's environment without the withheld variables. The keeper does
// not get them either, because the server can read the keeper's.
func (c *Child) inheritedEnviron() []string {
	return slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return slices.Contains(c.cfg.Withheld, name)
	})
}

// notForServer matches hanode's own variables, and those that systemd or a shell sets for each
// command.
var notForServer = regexp.MustCompile(`^(?:(?:HANODE_|SYSTEMD_|WATCHDOG_|MEMORY_PRESSURE_|LISTEN_|MAINPID|MANAGERPID|` +
	`SUDO_|SSH_|XDG_SESSION_)\w*|NOTIFY_SOCKET|INVOCATION_ID|JOURNAL_STREAM|_|SHLVL|PWD|OLDPWD)=`)

// changedVariables returns the names of the variables that a keeper started now would get
// differently from a running one. A withheld one is no reason for a restart.
func changedVariables(keeper int, withheld ...string) (names []string) {
	p, err := procfs.NewProc(keeper)
	if err != nil {
		return nil
	}
	before, err := p.Environ()
	if err != nil || len(before) == 0 { // it is exiting
		return nil
	}
	now := os.Environ()
	for _, v := range slices.Concat(before, now) {
		name, _, _ := strings.Cut(v, "=")
		isForServer := !notForServer.MatchString(v) && !slices.Contains(withheld, name)
		if isForServer && slices.Contains(before, v) != slices.Contains(now, v) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
