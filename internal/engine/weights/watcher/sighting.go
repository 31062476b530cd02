// SPDX-License-Identifier: Apache-2.0

package watcher

import (
	"os"
	"path/filepath"
	"time"

	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/weights"
)

// A file server's clock may be ahead of this host's. Weights that were copied just before a server's start
// then seem newer than it. So the files' times are also read at that start, and compared with themselves.

const (
	// sightingInterval is how often the watcher looks for a server that is starting.
	sightingInterval = time.Second
	// sightingWindow is how far apart the start and the reading may be.
	sightingWindow = 3 * sightingInterval
)

// sighting is a reading of the times of a starting server's files.
type sighting struct {
	keeper int
	// at is its own time, by this host's clock.
	at time.Time
	// newest is the last change of any file, by the clock of its file system.
	newest time.Time
}

// noteStart takes a sighting if this node has started a new server.
func (w *Watcher) noteStart() {
	if w.cfg.Launcher == nil {
		return
	}
	keeper, command := w.cfg.Launcher.Launched()
	if keeper == w.atStart.keeper {
		return
	}
	server := asLaunched(keeper, command)
	if run, _ := container.Parse(command); run != nil {
		server = inContainer(keeper, run)
	}

	seen := sighting{keeper: keeper}
	note := func(file string) {
		if changed := changeTime(file); changed.After(seen.newest) {
			seen.newest = changed
		}
	}
	for _, path := range weights.Paths(server.Command) {
		path = server.HostPath(path)
		note(path)
		entries, _ := os.ReadDir(path) // it may be a single file
		for _, entry := range entries {
			note(filepath.Join(path, entry.Name()))
		}
	}
	seen.at = time.Now()
	w.atStart = seen
}

// correct returns the time after which a change has not reached a server, by the clock of its files. loaded is
// that time by this host's clock.
func (s sighting) correct(loaded time.Time, server process) time.Time {
	// A file that is not dated in the future may have been replaced between the start and the reading.
	clockIsAhead := s.newest.After(s.at)
	if clockIsAhead && s.at.Sub(server.started).Abs() <= sightingWindow && s.newest.After(loaded) {
		return s.newest
	}
	return loaded
}
