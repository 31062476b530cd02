// SPDX-License-Identifier: Apache-2.0

package watcher

import (
	"path/filepath"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/weights"
)

// processID tells a process from all others that a host has had.
type processID struct {
	Boot string `json:"boot"`
	PID  int    `json:"pid"`
	// Ticks is the time of its start, since the boot.
	Ticks uint64 `json:"ticks"`
}

// process is a running model server. The zero value is one that this node cannot see and has not
// started: it is on another host, or belongs to another user.
type process struct {
	weights.Server
	id      processID
	started time.Time
}

func (w *Watcher) findProcess() process {
	if sockets.Substituted() {
		return process{} // the kernel's ports are not those of the in-memory network
	}
	if w.cfg.Launcher == nil {
		return listenerAt(w.cfg.Address)
	}
	keeper, command := w.cfg.Launcher.Launched()
	if run, _ := container.Parse(command); run != nil {
		return inContainer(keeper, run)
	}
	if server := listenerAt(w.cfg.Address); server.id != (processID{}) {
		return server
	}
	return asLaunched(keeper, command)
}

// asLaunched returns a server whose process this node cannot look into, such as one of another user. Its
// keeper stands in, and only the absolute paths in its command are known.
func asLaunched(keeper int, command []string) process {
	server := processOf(keeper)
	hostPath := func(path string) string {
		if !filepath.IsAbs(path) {
			return ""
		}
		return path
	}
	server.Server = weights.Server{Command: command, HostPath: hostPath}
	return server
}

// inContainer returns the server that a command runs. Its own process belongs to the runtime, so the one
// that keeps it stands in.
func inContainer(keeper int, run *container.Run) process {
	server := processOf(keeper)
	server.Server = weights.Server{
		Command:  append([]string{run.Image}, run.Args...),
		Environ:  run.Environ(),
		HostPath: run.HostPath,
	}
	return server
}
