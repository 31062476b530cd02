// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
)

// Principal is a caller's identity. The zero value is a caller without a certificate.
type Principal struct {
	// Name is the certificate's common name, or else its first DNS name.
	Name string
	Role Role
	// Groups limits an App to these groups, sorted. Empty means all groups but StoredResponses and
	// FleetGroup.
	Groups []string
	// CertID identifies the certificate for revocation.
	CertID string

	cert *x509.Certificate
}

// FromCertificate returns the principal of a certificate, which it does not verify. A malformed,
// unknown or repeated role is an error, and the caller must then be denied. With an error, only
// Name and CertID are set.
func FromCertificate(cert *x509.Certificate) (Principal, error) {
	p := Principal{Name: cert.Subject.CommonName, CertID: CertID(cert)}
	if p.Name == "" && len(cert.DNSNames) > 0 {
		p.Name = cert.DNSNames[0]
	}
	role, groups, err := parseURIs(cert.URIs)
	if err != nil {
		return p, err
	}
	p.Role = role
	p.Groups = groups
	p.cert = cert
	return p, nil
}

func parseURIs(uris []*url.URL) (role Role, groups []string, err error) {
	for _, u := range uris {
		if u.Scheme != uriScheme { // net/url has made it lowercase
			continue
		}
		value, ok := strings.CutPrefix(u.Path, "/")
		if !ok ||
			value == "" ||
			u.Host != roleHost && u.Host != groupHost ||
			u.User != nil ||
			u.RawQuery != "" ||
			u.ForceQuery ||
			u.Fragment != "" {
			return NoRole, nil, fmt.Errorf("malformed URI %q: use hastate://role/ROLE or hastate://group/NAME", u)
		}
		if u.Host == groupHost {
			groups = append(groups, value)
			continue
		}
		if role != NoRole {
			return NoRole, nil, errors.New("more than one role")
		}
		if role, err = ParseRole(value); err != nil {
			return NoRole, nil, err
		}
	}
	if len(groups) > 0 && role != App {
		return NoRole, nil, errors.New("only the role app can be limited to groups")
	}
	slices.Sort(groups)
	return role, slices.Compact(groups), nil
}

// certIDBytes is the length of a certificate ID before hex encoding.
const certIDBytes = 16

// CertID returns the ID by which a certificate is revoked: 32 hex digits of the SHA-256 of its
// signed part. The usual fingerprint would not do: it covers the signature, and a holder can
// change an ECDSA signature without making it invalid.
func CertID(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.RawTBSCertificate)
	return hex.EncodeToString(sum[:certIDBytes])
}

// CheckCertID returns an error unless id has the form that CertID returns.
func CheckCertID(id string) error {
	if raw, err := hex.DecodeString(id); err != nil || len(raw) != certIDBytes || id != strings.ToLower(id) {
		return fmt.Errorf("a certificate ID is %d lowercase hex digits", 2*certIDBytes)
	}
	return nil
}

// NamesNode reports whether the certificate is valid for a node ID. It applies the rule by which
// peers verify that node as a server, so wildcards match. The names that all node certificates
// share identify a node only if they are the certificate's own name.
func (p Principal) NamesNode(id string) bool {
	if p.cert == nil || id == "" || p.cert.VerifyHostname(id) != nil {
		return false
	}
	host := strings.ToLower(strings.Trim(id, "[]."))
	shared := host == ClusterDNSName || host == "localhost" || net.ParseIP(host).IsLoopback()
	return !shared || p.Role == NoRole || id == p.Name
}

// MayBeNode reports whether the certificate has the role node or no role.
func (p Principal) MayBeNode() bool { return p.cert != nil && (p.Role == Node || p.Role == NoRole) }

// CanServe reports whether the certificate is valid for a TLS server, as a node's must be.
func (p Principal) CanServe() bool {
	if p.cert == nil {
		return false
	}
	usages := p.cert.ExtKeyUsage
	return len(usages) == 0 ||
		slices.Contains(usages, x509.ExtKeyUsageServerAuth) ||
		slices.Contains(usages, x509.ExtKeyUsageAny)
}

// StoredResponses is the group in which gates keep the prompts and outputs of all their clients.
const StoredResponses = "gate-responses"

// FleetGroup is the group in which "hactl apply" keeps its records, such as the removed client
// keys.
const FleetGroup = "hastate-fleet"

// ApplyPrefix begins the ID of a session in FleetGroup whose write goes into the audit trail.
const ApplyPrefix = "apply/"

// RemovedKeyPrefix begins the ID of a session in FleetGroup that marks a client key as removed.
const RemovedKeyPrefix = "removed-key/"

// InGroup reports whether the principal's group limit, if it has one, includes group. An App may
// use StoredResponses and FleetGroup only if its certificate names them.
func (p Principal) InGroup(group string) bool {
	return len(p.Groups) == 0 && (p.Role != App || group != StoredResponses && group != FleetGroup) ||
		slices.Contains(p.Groups, group)
}

// HasNodeRole reports whether cert, which may be nil, has the role node.
func HasNodeRole(cert *x509.Certificate) bool {
	if cert == nil {
		return false
	}
	p, err := FromCertificate(cert)
	return err == nil && p.Role == Node
}

// CheckNodeRole returns an error if peers would refuse a node's certificate because of its role.
func CheckNodeRole(cert *x509.Certificate) error {
	p, err := FromCertificate(cert)
	if err == nil && p.Role != Node && p.Role != NoRole {
		return fmt.Errorf("it has the role %s, but a node needs the role node", p.Role)
	}
	return err
}
