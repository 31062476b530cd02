// SPDX-License-Identifier: Apache-2.0

package container

import (
	"fmt"
	"path/filepath"
	"slices"
)

// otherClients have a daemon or another host run the server, which keeps running when they are
// killed.
var otherClients = []string{
	"docker-compose", "podman-compose", "nerdctl", "ctr", "crictl", "kubectl", "oc", "lxc", "incus", "systemctl",
	"machinectl", "ssh", "srun",
}

// refuseOtherClients refuses a command whose server a node could not stop. It does not see into
// scripts.
func refuseOtherClients(command []string) error {
	// In a scope, the server stays a child of systemd-run's caller.
	name := filepath.Base(command[0])
	if slices.Contains(otherClients, name) || name == "systemd-run" && !slices.Contains(command, "--scope") {
		return fmt.Errorf("%s does not run the model server as a process of this node, "+
			"so this node cannot kill it when the lease is lost: "+
			"run hanode on the server's host, and specify the server's own command, 'docker run' or 'podman run'",
			name)
	}
	return nil
}
