// SPDX-License-Identifier: Apache-2.0

package child

import (
	"fmt"
	"path/filepath"
	"slices"

	"github.com/hastate/hastate"
)

// elsewhere are programs that have somebody else run the server: a daemon, or another host. They end when they are killed, and
// the server works on, while its group already has the next primary. What podman starts is a descendant, but
// in a service unit and an environment of its own: it is left behind when node and keeper are killed at once.
var elsewhere = []string{
	"docker", "docker-compose", "podman", "podman-compose", "nerdctl", "ctr", "crictl", "kubectl", "oc", "lxc", "incus",
	"systemctl", "machinectl", "ssh", "srun",
}

// asOthers are programs that run the server as another user. Whoever is not root can start it with them, and not end it.
var asOthers = []string{"sudo", "doas"}

// asUnit reports whether a command has systemd run the server as a service of its own. In a scope it stays a process of who asks.
func asUnit(command []string) bool {
	return filepath.Base(command[0]) == "systemd-run" && !slices.Contains(command, "--scope")
}

// runsHere refuses a command that would not run the server as a process that this node can end. mayEndAll: it may end those of all users. A
// script that calls one is not seen through. The error matches hastate.ErrInvalid.
func runsHere(command []string, mayEndAll bool) error {
	name := filepath.Base(command[0])
	switch {
	case slices.Contains(asOthers, name) && !mayEndAll:
		return fmt.Errorf("%w: %s runs the model server as another user, so this node is not permitted to kill it when the lease is lost: "+
			"run hanode as that user, or as root, and specify the server's own command", hastate.ErrInvalid, name)
	case slices.Contains(elsewhere, name), asUnit(command):
		return fmt.Errorf("%w: %s does not run the model server as a process of this node, so this node cannot kill it when the lease is lost: "+
			"run hanode beside the server in one container or on one host, as in examples/vllm/compose.yaml, and specify the server's own command", hastate.ErrInvalid, name)
	}
	return nil
}
