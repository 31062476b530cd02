// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package vip

import (
	"errors"
	"net/netip"
)

// Only an application gate runs on these systems, and it has no virtual address.

func (kernel) reset(netip.AddrPort, []netip.AddrPort) error { return errors.ErrUnsupported }

func ignorePackets(any, bool) error { return errors.ErrUnsupported }
