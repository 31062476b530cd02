// SPDX-License-Identifier: Apache-2.0

package client

import (
	"crypto/x509"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
)

const (
	// renewalInterval is how often a connection whose certificate ends soon looks for a new one.
	renewalInterval = 2 * time.Second
	// renewalLead is how long before the nodes would warn of that certificate it begins to look.
	renewalLead = time.Minute
)

// renewingConn closes itself once its certificate ends soon and the files have a later one. The
// nodes would otherwise warn of a certificate that has been renewed. Calls go on at a new connection.
type renewingConn struct {
	net.Conn

	files *fileCredentials
	leaf  *x509.Certificate

	mu sync.Mutex
	// timer is nil once the connection is closed.
	timer *time.Timer
}

func (f *fileCredentials) closeWhenRenewed(conn net.Conn, leaf *x509.Certificate) net.Conn {
	c := &renewingConn{Conn: conn, files: f, leaf: leaf}
	c.mu.Lock()
	defer c.mu.Unlock()
	wait := time.Until(auth.ExpiryWarning(leaf, leaf.NotAfter)) - renewalLead
	c.timer = time.AfterFunc(max(wait, renewalInterval), c.checkFiles)
	return c
}

func (c *renewingConn) checkFiles() {
	next := c.files.current().Certificates[0].Leaf
	if next.NotAfter.After(c.leaf.NotAfter) && next.NotBefore.Before(time.Now()) {
		_ = c.Close() // gRPC sees it as lost
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer != nil {
		c.timer.Reset(renewalInterval)
	}
}

func (c *renewingConn) Close() error {
	c.mu.Lock()
	if c.timer != nil {
		c.timer.Stop()
		c.timer = nil
	}
	c.mu.Unlock()
	return c.Conn.Close()
}

// withExpiry adds to the cause of a failed call that the client's certificate has expired, if it
// has. The nodes' own response is often only a closed connection.
func (c *Client) withExpiry(cause error) error {
	files, ok := c.creds.(*fileCredentials)
	if !ok || files.files.Cert == "" {
		return cause
	}
	if err := auth.CheckExpiry(files.lastGood.Load().Certificates[0].Leaf); err != nil {
		return fmt.Errorf("%w: renew %s: %w", err, files.files.Cert, cause)
	}
	return cause
}
