// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"

	"github.com/hastate/hastate/internal/security/confine"
)

const (
	// confinementVariable brings Config.Confinement to the keeper. With this prefix, no release takes
	// it for a change of the server's environment.
	confinementVariable = "HANODE_CONFINEMENT"
	// ConfineCommand is the subcommand of this program that runs a command under the policy in its
	// flag --policy.
	ConfineCommand = "confine"
)

func encodePolicy(policy *confine.Policy) string {
	text, _ := json.Marshal(policy) //nolint:errchkjson // it has only strings
	return string(text)
}

// confinementEnviron returns the keeper's variable if the server is confined.
func (c *Child) confinementEnviron() []string {
	if c.cfg.Confinement == nil {
		return nil
	}
	return []string{confinementVariable + "=" + encodePolicy(c.cfg.Confinement)}
}

// takeConfinement returns the keeper's policy, or nil.
func takeConfinement() (policy *confine.Policy, err error) {
	if text := os.Getenv(confinementVariable); text != "" {
		err = json.Unmarshal([]byte(text), &policy)
	}
	_ = os.Unsetenv(confinementVariable) // the name is valid
	return policy, err
}

// AwaitsConfinement reports whether the running server is not confined, although a new one would be. That
// is no reason to unload a model.
func (c *Child) AwaitsConfinement() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now != nil && c.now.awaitsConfinement
}

// noteEarlierConfinement compares an adopted server's confinement with that of a new one. mu must be held.
func (c *Child) noteEarlierConfinement() {
	p, err := procfs.NewProc(c.now.keeper.Pid)
	if err != nil || c.cfg.Confinement == nil {
		return
	}
	before, _ := p.Environ() // it may be exiting
	if len(before) == 0 || slices.Contains(before, c.confinementEnviron()[0]) {
		return
	}
	c.log.Warn("the model server keeps its earlier access to files until it restarts")
	confines := func(variable string) bool { return strings.HasPrefix(variable, confinementVariable+"=") }
	c.now.awaitsConfinement = !slices.ContainsFunc(before, confines)
}

// forkExec starts the server.
func (k *keeper) forkExec(path string, argv []string, attr *syscall.ProcAttr) (int, error) {
	if k.confinement == nil {
		return syscall.ForkExec(path, argv, attr)
	}
	createGPUDevices()
	pid, gaps, err := k.confinement.ForkExec(path, argv, attr)
	for _, gap := range gaps {
		k.report("gap", gap)
	}
	return pid, err
}

// createGPUDevices does what hanode-nvidia.service does for the units. NVIDIA's libraries create their
// device files on first use, with a setuid program that a confined server cannot run.
func createGPUDevices() {
	_, missing := os.Stat("/dev/nvidia-uvm")
	modprobe, err := exec.LookPath("nvidia-modprobe")
	if missing == nil || err != nil || confine.InSandbox() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), StartCheckTimeout)
	defer cancel()
	for _, command := range [][]string{{NvidiaSMI, "-L"}, {modprobe, "-u", "-c", "0"}} {
		_, _ = runBounded(ctx, command) // the server reports a missing GPU
	}
}

// Confine makes the check run as its server does, unless policy is nil. Such a check often runs the
// server's code, or code from its caches. Call it before Run.
func (c *StartCheck) Confine(policy *confine.Policy) {
	if c != nil && policy != nil && c.command[0] != NvidiaSMI {
		c.wrapper = []string{"/proc/self/exe", ConfineCommand, "--policy", encodePolicy(policy), "--"}
	}
}
