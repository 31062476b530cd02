// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"crypto/hmac"
	"sync"

	"github.com/hastate/hastate/internal/gate/protocol"
)

// appPasses verifies the passes of application gates.
type appPasses struct {
	// secret is the gate's own pass, which changes when the node restarts.
	secret string
	// latest has the last valid pass of each certificate, which spares most requests the HMAC.
	latest sync.Map
}

// verify reports whether this gate has issued pass. certificate and expires are what it claims.
func (p *appPasses) verify(pass, certificate string, expires int64) bool {
	if latest, ok := p.latest.Load(certificate); ok && hmac.Equal([]byte(pass), []byte(latest.(string))) {
		return true
	}
	if !hmac.Equal([]byte(pass), []byte(protocol.AppPass(p.secret, certificate, expires))) {
		return false
	}
	p.latest.Store(certificate, pass)
	return true
}
