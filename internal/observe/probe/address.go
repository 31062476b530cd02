// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"

	"github.com/hastate/hastate/internal/gate/vip"
)

// checkAddress takes the virtual address from keepalived's request, and returns why this host must
// not hold it.
func (s *Server) checkAddress(r *http.Request) error {
	ip, err := netip.ParseAddr(r.URL.Query().Get("address"))
	from, _ := netip.ParseAddrPort(r.RemoteAddr)
	switch {
	case err != nil:
		return fmt.Errorf("the parameter address must be an IP address: %w", err)
	case s.cfg.VirtualAddress == nil:
		return errors.New("this node has no gate")
	case !from.Addr().IsLoopback() && !vip.IsLocal(from.Addr()): // the port has no authentication
		return errors.New("the parameter address is only for checks from this node's own host")
	}
	s.cfg.VirtualAddress.Set(ip)
	if s.cfg.VirtualAddress.Released() {
		return errors.New("the node is stopping, and has released the virtual address")
	}
	return nil
}

// probeAddressInUse answers whether a move of the virtual address could cut a client of this gate.
func (s *Server) probeAddressInUse(w http.ResponseWriter, _ *http.Request) {
	p := s.newProbe()
	p.Reason = "this gate has had no recent client on the virtual address"
	if s.cfg.VirtualAddress != nil && s.cfg.VirtualAddress.InUse() {
		p.OK = true
		p.Reason = "clients use the virtual address at this gate"
	}
	writeProbe(w, p)
}
