// SPDX-License-Identifier: Apache-2.0

// Package clientcerts remembers the certificates that clients have presented to a node, so that
// none expires by surprise. It keeps them in memory only: a client that matters comes back.
package clientcerts

import (
	"cmp"
	"crypto/x509"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// keptFor is how long an unused certificate is remembered. It covers a daily job.
	keptFor = 25 * time.Hour
	// inUseFor is how long a certificate counts as in use. A connected client is seen every 2 s, and
	// a rejected one tries again as often.
	inUseFor = 15 * time.Second
	// maxKept limits the certificates that a node remembers, and maxName each name.
	maxKept, maxName = 1024, 128
)

// Ledger is the certificates that one node has seen. Its zero value is ready to use.
type Ledger struct {
	// Revoked reports whether a certificate's ID is revoked. It may be nil.
	Revoked func(id string) bool

	mu   sync.Mutex
	seen map[string]sighting
}

// sighting is the last use of a certificate.
type sighting struct {
	who auth.Principal
	// chain begins with the certificate, and ends with what the node trusts.
	chain []*x509.Certificate
	from  net.Addr
	at    time.Time
}

// See notes that a client uses a certificate now. chain is verified, except that it may have expired.
func (l *Ledger) See(who auth.Principal, chain []*x509.Certificate, from net.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.seen == nil {
		l.seen = map[string]sighting{}
	}
	if _, known := l.seen[who.CertID]; !known && len(l.seen) >= maxKept {
		byTime := func(a, b sighting) int { return a.at.Compare(b.at) }
		delete(l.seen, slices.MinFunc(slices.Collect(maps.Values(l.seen)), byTime).who.CertID)
	}
	l.seen[who.CertID] = sighting{who: who, chain: chain, from: from, at: time.Now()}
}

// List returns the certificates that are remembered and not revoked, as Merge does.
func (l *Ledger) List() (list []*pb.ClientCertificate) {
	l.mu.Lock()
	maps.DeleteFunc(l.seen, func(_ string, s sighting) bool { return time.Since(s.at) > keptFor })
	all := slices.Collect(maps.Values(l.seen))
	l.mu.Unlock()

	for _, s := range all {
		list = append(list, s.proto())
	}
	return slices.DeleteFunc(Merge(list), func(c *pb.ClientCertificate) bool {
		return l.Revoked != nil && l.Revoked(c.GetId())
	})
}

func (s sighting) proto() *pb.ClientCertificate {
	byEnd := func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }
	until := slices.MinFunc(s.chain, byEnd).NotAfter
	address, _, _ := net.SplitHostPort(s.from.String()) // it is only a hint
	return &pb.ClientCertificate{
		Id:            s.who.CertID,
		Name:          input.Clean(s.who.Name, maxName),
		Role:          string(s.who.Role),
		Groups:        s.who.Groups,
		CaId:          auth.CertID(s.chain[len(s.chain)-1]),
		Address:       address,
		ExpiresUnixMs: until.UnixMilli(),
		UnusedMs:      clock.Millis(time.Since(s.at)),
		Expiring:      !s.at.Before(auth.ExpiryWarning(s.chain[0], until)),
		Rejected:      s.at.After(until),
	}
}

// InUse reports whether a client is connected with a certificate, or is trying to connect.
func InUse(c *pb.ClientCertificate) bool { return c.GetUnusedMs() < clock.Millis(inUseFor) }

// Merge joins the lists of several nodes, sorted by name. It has each certificate's latest use, and
// leaves out one that is no longer in use if a renewed one has been seen.
func Merge(lists ...[]*pb.ClientCertificate) []*pb.ClientCertificate {
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b *pb.ClientCertificate) int {
		return cmp.Or(
			cmp.Compare(a.GetName(), b.GetName()),
			cmp.Compare(a.GetRole(), b.GetRole()),
			cmp.Compare(b.GetExpiresUnixMs(), a.GetExpiresUnixMs()),
			cmp.Compare(a.GetId(), b.GetId()),
			cmp.Compare(a.GetUnusedMs(), b.GetUnusedMs()),
		)
	})
	all = slices.CompactFunc(all, func(a, b *pb.ClientCertificate) bool { return a.GetId() == b.GetId() })

	var merged []*pb.ClientCertificate
	for i, c := range all {
		isRenewed := i > 0 && all[i-1].GetName() == c.GetName() && all[i-1].GetRole() == c.GetRole()
		if !isRenewed || InUse(c) {
			merged = append(merged, c)
		}
	}
	return merged
}
