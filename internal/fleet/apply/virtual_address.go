// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/fleet/provision"
)

// addressPatience is how long several hosts may have the virtual address, as while it moves.
const addressPatience = 5 * time.Second

var addressInKeepalived = regexp.MustCompile(`virtual_ipaddress \{\s*([^\s/]+)`)

// virtualAddress returns the address that the host's keepalived should manage, or "".
func (h *host) virtualAddress() string {
	if match := addressInKeepalived.FindStringSubmatch(h.wanted[provision.KeepalivedFile]); match != nil {
		return match[1]
	}
	return ""
}

// checkSELinux warns if keepalived may not ask the node whether it is healthy.
func (h *host) checkSELinux(found *findings) {
	if h.virtualAddress() != "" && h.facts["selinux-keepalived"] == "off" {
		found.add(
			false,
			"%s: SELinux denies keepalived's health checks, so this host never takes the virtual address: "+
				"run 'setsebool -P keepalived_connect_any 1' there",
			h.Address,
		)
	}
}

// checkVirtualAddress warns if several hosts have the virtual address. They do if they cannot hear
// each other, which no test of TCP ports shows.
func (r *Run) checkVirtualAddress(ctx context.Context) {
	var holders []string
	retry.PollFor(ctx, addressPatience, time.Second, func() bool {
		holders = r.addressHolders(ctx)
		return len(holders) < 2
	})
	if len(holders) > 1 {
		r.report(fmt.Sprintf("warning: %s all have the virtual address, so a firewall probably drops VRRP: "+
			"on each host, run 'firewall-cmd --permanent --add-protocol=vrrp && firewall-cmd --reload' "+
			"or 'ufw allow to 224.0.0.18', or otherwise allow IP protocol 112", strings.Join(holders, ", ")))
	}
}

// addressHolders returns the addresses of the hosts that have the virtual address, sorted.
func (r *Run) addressHolders(ctx context.Context) (holders []string) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	var mu sync.Mutex
	inParallel(r.hosts, func(h *host) {
		if h.unreachable() || h.virtualAddress() == "" {
			return
		}
		question := "free " + h.virtualAddress()
		failed, _ := h.query(ctx, checkScript, []byte(question+"\n")) // after an error, it is no holder
		if slices.Contains(failed, question) {
			mu.Lock()
			defer mu.Unlock()
			holders = append(holders, h.Address)
		}
	})
	slices.Sort(holders)
	return holders
}
