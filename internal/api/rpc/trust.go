// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"crypto/x509"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// recheckEvery is how often the certificates of open connections are checked.
const recheckEvery = 2 * time.Second

// rechecker is implemented by server credentials that can verify a client again after the
// handshake.
type rechecker interface {
	Recheck(presented []*x509.Certificate) func() error
}

// updateTrust blocks a client whose certificate has expired or lost its CA. A member stays
// connected, because closing its connections could cost the quorum; status reports it instead.
func (c *Caller) updateTrust() {
	if c.recheck == nil {
		return
	}
	if err := c.recheck(); err != nil && !c.namesMember() {
		c.untrusted.Store(&err)
	}
}

func (c *Caller) namesMember() bool {
	members := c.s.cfg.Raft.GetConfiguration().Configuration().Servers
	return c.who.MayBeNode() &&
		slices.ContainsFunc(members, func(m raft.Server) bool { return c.who.NamesNode(string(m.ID)) })
}
