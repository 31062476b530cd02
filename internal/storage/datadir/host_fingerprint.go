// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
)

// placeFile of a data folder says beside which model servers its node ran last, if nobody else can
// have been promoted there since. A node that was restarted silences its server and gives the lease
// back at once; one whose folder came from another host cannot do that.
const placeFile = "place"

// LongestLease is after what time on this node's clock every lease is over that was valid when it
// began.
const LongestLease = hastate.MaxTTLMillis*time.Millisecond*(election.RhoInverse+1)/election.RhoInverse + time.Second

// Fingerprint identifies the model servers beside this node: the boot of the host's kernel (unless
// boot overrides it), the network namespace and the given servers. It is empty if the boot is
// unknown.
func Fingerprint(boot string, servers []string) string {
	if boot == "" {
		id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
		if err != nil {
			return ""
		}
		boot = strings.TrimSpace(string(id))
	}
	network, _ := os.Readlink("/proc/self/ns/net") // each pod has a 127.0.0.1 of its own
	return strings.Join(append([]string{boot, network}, servers...), "\n") + "\n"
}

// Moved reports whether an earlier process of this node may have had other model servers than the
// fingerprint here. The record then stays empty until NotePlace: this process may exit before that.
func (d *Dir) Moved(here string) (bool, error) {
	path := d.File(placeFile)
	before, err := os.ReadFile(path)
	switch {
	case err == nil && d.HadState && here != "" && string(before) == here:
		return false, nil
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return false, fmt.Errorf("read the record of this node's previous host and model servers: %w", err)
	case !d.HadState && here != "": // nobody had a lease with this directory, but maybe a lost node with this id
		return true, fsutil.WriteFile(path, []byte(here))
	case err == nil:
		return true, fsutil.WriteFile(path, nil)
	}
	return true, nil
}

// NotePlace notes where the node is when the leases of a former place are over.
func (d *Dir) NotePlace(ctx context.Context, here string, opened clock.Instant) error {
	if here == "" {
		return nil
	}
	for d.cfg.Clock.Now().Sub(opened) < LongestLease {
		if retry.Sleep(ctx, time.Second) != nil { // timers stand still while the host is suspended
			return nil
		}
	}
	if err := fsutil.WriteFile(d.File(placeFile), []byte(here)); err != nil {
		d.log.Warn("cannot record this node's host: "+
			"after the next restart, failover will wait for this node's lease to expire",
			"error", err)
	}
	return nil
}
