// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"net"
	"sync"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/apply"
)

// dialNearFleet returns a dialer for one address. If this machine does not reach that, it goes
// through ssh: to the address itself if that is a host of the fleet, or else to the last host.
func dialNearFleet(endpoints []string) func(ctx context.Context, network, address string) (net.Conn, error) {
	var decide sync.Once
	direct := false
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		host, _, _ := net.SplitHostPort(address)
		decide.Do(func() {
			direct = input.Loopback(host) || apply.AnyAccepts(context.WithoutCancel(ctx), []string{address})
		})
		if direct {
			return new(net.Dialer).DialContext(ctx, network, address)
		}
		via := ""
		for _, endpoint := range endpoints {
			via, _, _ = net.SplitHostPort(endpoint)
			if via == host {
				break
			}
		}
		return apply.Tunnel(via, address)
	}
}

// rememberRoute notes in the context how a run has reached the cluster, for all other commands.
func (a *app) rememberRoute(run *apply.Run) error {
	cfg, err := loadConfig()
	if err != nil {
		return err
	}
	tunneled, known := run.Tunneled()
	saved, exists := cfg.Contexts[a.contextName]
	if !known || !exists || saved.SSH == tunneled {
		return nil
	}
	saved.SSH = tunneled
	cfg.Contexts[a.contextName] = saved
	return cfg.save()
}
