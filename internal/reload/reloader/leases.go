// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/reload"
)

// leasesFile names the memory of reload.LeaseTable.
const leasesFile = "leases"

// ShareLeases returns the context for a node that can stay the primary in a reload. Call it between
// Configure and Adopt. The memory lasts as long as the process.
func (r *Reloader) ShareLeases(ctx context.Context) context.Context {
	table, err := r.openLeases()
	if err != nil {
		r.log.Info("a reload will move the primary to another node", "error", err)
	}
	return reload.WithLeases(ctx, table)
}

func (r *Reloader) openLeases() (*reload.LeaseTable, error) {
	file, err := r.memoryFile(leasesFile)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }() // the mapping stays
	if err := file.Truncate(int64(reload.LeaseTableSize)); err != nil {
		return nil, err
	}
	memory, err := unix.Mmap(int(file.Fd()), 0, reload.LeaseTableSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	return reload.LeasesIn(memory), nil
}

// roleIdentity is equal in two processes if the second can take up the roles of the first: it has
// the same servers for the same groups, behind the same gate. Its text must stay the same.
func roleIdentity(o config.Options) string {
	identity := fmt.Sprintf("\ngate %q", o.Gate.Listen)
	for _, in := range o.Instances {
		identity += fmt.Sprintf("\n%q", []string{in.Group, in.Kind, in.Target, in.Address, in.Version})
	}
	return identity
}
