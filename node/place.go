// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
)

// placeFile of a data folder says beside which model servers its node ran last, if nobody else can have been promoted there since. A
// node that was restarted silences its server and gives the lease back at once; one whose folder came from another host cannot do that.
const placeFile = "place"

// longestLease is after what time on this node's clock every lease is over that was valid when it began.
const longestLease = hastate.MaxTTLMillis*time.Millisecond*(election.RhoInverse+1)/election.RhoInverse + time.Second

// place names the model servers beside this node: the run of the host's kernel, the network that it sees, and where they are. It is empty
// if that cannot be said.
func (n *Node) place() string {
	boot := n.cfg.Faults.HostBoot
	if boot == "" {
		id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
		if err != nil {
			return ""
		}
		boot = strings.TrimSpace(string(id))
	}
	network, _ := os.Readlink("/proc/self/ns/net") // each pod has a 127.0.0.1 of its own
	parts := []string{boot, network}
	for _, in := range n.cfg.Instances {
		parts = append(parts, fmt.Sprintf("%q %s %q", in.Group, in.Attach.Kind, in.Attach.Target))
	}
	return strings.Join(parts, "\n") + "\n"
}

// openPlace finds out whether a former process of this node may have had other model servers. Until its leases are over the folder says
// nothing: this process may end before that, too.
func (n *Node) openPlace() error {
	path, here := filepath.Join(n.cfg.DataDir, placeFile), n.place()
	before, err := os.ReadFile(path)
	switch {
	case err == nil && n.hadState && here != "" && string(before) == here:
		return nil
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("read the record of this node's previous host and model servers: %w", err)
	}
	n.moved = true
	if !n.hadState && here != "" { // nobody had a lease with this folder, but maybe a lost node with this id
		return writeFileSynced(path, []byte(here))
	}
	if err == nil {
		return writeFileSynced(path, nil)
	}
	return nil
}

// notePlace notes where the node is when the leases of a former place are over.
func (n *Node) notePlace(ctx context.Context) error {
	here := n.place()
	if !n.moved || here == "" {
		return nil
	}
	tick := time.NewTicker(time.Second) // timers stand still while the host is suspended
	defer tick.Stop()
	for n.cfg.Clock.Now().Sub(n.opened) < longestLease {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
	if err := writeFileSynced(filepath.Join(n.cfg.DataDir, placeFile), []byte(here)); err != nil {
		n.log.Warn("cannot record this node's host: after the next restart, failover will wait for this node's lease to expire", "error", err)
	}
	return nil
}
