// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestUnacknowledgedFor(t *testing.T) {
	for name, c := range map[string]struct {
		info unix.TCPInfo
		want time.Duration
	}{
		"idle":                        {unix.TCPInfo{Snd_wnd: 1000}, 0},
		"a lost host":                 {unix.TCPInfo{Snd_wnd: 1000, Unacked: 1}, time.Minute},
		"this host has a new address": {unix.TCPInfo{Snd_wnd: 1000, Notsent_bytes: 300}, time.Minute},
		"a receiver without room":     {unix.TCPInfo{Notsent_bytes: 300}, 0},
	} {
		c.info.Last_ack_recv = 60_000
		if got := unacknowledgedFor(&c.info); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
