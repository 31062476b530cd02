// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// Child describes the model server that hanode starts itself.
type Child struct {
	Command      []string      `yaml:"command"`
	Check        []string      `yaml:"check" input:"command"`
	Restart      string        `yaml:"restart"`
	Crashes      int           `yaml:"crashes"`
	Window       time.Duration `yaml:"window"`
	StartTimeout time.Duration `yaml:"start_timeout"`
	StopTimeout  time.Duration `yaml:"stop_timeout"`
	Log          string        `yaml:"log"`
	LogBytes     int64         `yaml:"log_bytes"`
	SpareGPUs    []string      `yaml:"spare_gpus" input:"list"`
	Confine      *bool         `yaml:"confine"`
	Hide         []string      `yaml:"hide" input:"list"`
	Workers      []Worker      `yaml:"workers"`
	Head         Head          `yaml:"head"`
}

// Worker is a further rank of a server across hosts, as its head knows it.
type Worker struct {
	NodeID  string   `yaml:"node_id"`
	Host    string   `yaml:"host"`
	Command []string `yaml:"command"`
}

// Head is the rank 0 of a server across hosts, as a worker knows it.
type Head struct {
	NodeID    string   `yaml:"node_id"`
	Group     string   `yaml:"group"`
	Variables []string `yaml:"variables" input:"list"`
}

// IsWorker reports whether another node starts and stops the server.
func (c Child) IsWorker() bool { return c.Head.NodeID != "" }

// The values of Child.Restart.
const (
	RestartAlways = "always"
	RestartNever  = "never"
)

// minChildLogBytes is the least size at which the server's log is rotated.
const minChildLogBytes = 1 << 20

// Validate checks the values that package child does not get as they are.
func (c Child) Validate() error {
	switch {
	case c.Restart != RestartAlways && c.Restart != RestartNever:
		return fmt.Errorf("child restart %q is not known: use %s or %s", c.Restart, RestartAlways, RestartNever)
	case c.LogBytes < minChildLogBytes:
		return fmt.Errorf("child log bytes are %d: use at least %d", c.LogBytes, minChildLogBytes)
	case c.IsWorker() && len(c.Workers) > 0:
		return errors.New("child has both head and workers: only rank 0 lists the workers")
	case len(c.SpareGPUs) > 0 && (c.IsWorker() || len(c.Workers) > 0):
		return errors.New("a server across hosts cannot be a spare")
	}
	for i, worker := range c.Workers {
		isSame := func(other Worker) bool { return other.NodeID == worker.NodeID }
		if worker.NodeID == "" || len(worker.Command) == 0 || slices.ContainsFunc(c.Workers[:i], isSame) {
			return fmt.Errorf("child worker %d needs a command, and a node_id that no other has", i+1)
		}
	}
	return nil
}
