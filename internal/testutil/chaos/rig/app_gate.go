// SPDX-License-Identifier: Apache-2.0

package rig

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

// StartAppGate runs "hanode gate" beside the clients until Close, and returns its address. Call it
// once, after InitTLS.
func (r *Rig) StartAppGate(ctx context.Context) (address string, err error) {
	ports, portErr := proc.Ports(1)
	_, err = pki.Issue(r.pkiFile(""), pki.Request{Name: "gate", Role: auth.Gate, ValidFor: certificateLifetime})
	if err := errors.Join(portErr, err); err != nil {
		return "", err
	}
	address = fmt.Sprint("127.0.0.1:", ports[0])
	clients := &Host{rig: r} // without a namespace of its own
	r.appGate, err = clients.start(proc.Spec{Name: "application gate", Path: r.options.Hanode, Args: []string{
		"gate", "--listen", address, "--members", strings.Join(r.Endpoints()[:r.options.Voters], ","), "--access-log",
		"--tls-ca", r.pkiFile("ca.pem"), "--tls-cert", r.pkiFile("gate.pem"), "--tls-key", r.pkiFile("gate.key"),
	}}, "app-gate.log")
	if err == nil &&
		!retry.PollFor(ctx, startTimeout, 10*time.Millisecond, func() bool {
			return strings.Contains(r.appGate.Tail(), "is listening")
		}) {
		err = fmt.Errorf("the application gate did not start: %s", r.appGate.Tail())
	}
	return address, err
}

// ReportsFile returns the file with the record.GateReport lines of the node's latest process.
func (h *Host) ReportsFile() string {
	id := h.NodeID()
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.record(fmt.Sprintf("reports-%s.%d", id, h.starts[id]))
}
