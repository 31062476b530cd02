// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"strconv"
)

// headerClients marks a request whose body lists another gate's connections to the virtual address.
const headerClients = "X-Ha-Address-Clients"

// sendClients implements vip.Send. This node's own name stands for the process that replaces this one.
func (g *Gate) sendClients(ctx context.Context, node string, message []byte) error {
	if node == g.cfg.Node {
		node += successorSuffix
	}
	channel := g.peerClient.channel(node, g.cfg.Group, headerClients, "1")
	channel.header.Set(headerEpoch, strconv.FormatUint(math.MaxUint64, 10)) // makes an older gate refuse it
	status, body, err := channel.do(ctx, dialTimeout, http.MethodPost, "/", message)
	if err == nil && status != http.StatusOK {
		err = fmt.Errorf("status %d: %s", status, body)
	}
	return err
}

// serveClients serves a request from sendClients, and reports whether r is one.
func (g *Gate) serveClients(w http.ResponseWriter, r *http.Request) bool {
	if r.Header.Get(headerClients) == "" || g.cfg.VirtualAddress == nil || !g.fromGate(r) {
		return false
	}
	if err := g.cfg.VirtualAddress.Receive(r.Body, r.Header.Get(headerOrigin) == g.cfg.Node); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	}
	return true
}

// checkAddress keeps a request from starting on a virtual address that is about to move.
func (s *screening) checkAddress() *failure {
	conn, _ := s.r.Context().Value(connKey{}).(*admitted)
	if conn == nil {
		return nil
	}
	var ok bool
	if s.leaveAddress, ok = s.cfg.VirtualAddress.Admit(s.r.Context(), conn, s.r.Header.Get("Upgrade") != ""); ok {
		return nil
	}
	return &failure{
		status: http.StatusServiceUnavailable, code: "address_moving",
		reason: "node " + s.cfg.Node + " is stopping, and its address moves to another host: the request was not processed, try again",
	}
}
