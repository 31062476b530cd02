// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

// Host is one machine of the cluster.
type Host struct {
	// ID names the host's own node and its directory. Except for IPv6, it is the address.
	ID      string `json:"id"`
	Address string `json:"address"`
	Witness bool   `json:"witness"`
}

// HostWithID returns the host whose own node has an ID. It does not know whether that is a witness.
func HostWithID(id string) Host {
	if address, ok := strings.CutPrefix(id, "ip6-"); ok {
		if ip, err := netip.ParseAddr(strings.ReplaceAll(address, "-", ":")); err == nil {
			return Host{ID: id, Address: ip.String()}
		}
	}
	return Host{ID: id, Address: id}
}

// Endpoint returns the gRPC address of the host's own node.
func (h Host) Endpoint() string { return h.endpoint(grpcBasePort) }

func (h Host) endpoint(port int) string { return net.JoinHostPort(h.Address, strconv.Itoa(port)) }

// nodeID returns the ID of a server's separate node.
func (h Host) nodeID(serverName string) string { return h.ID + "-" + serverName }

// dnsName matches a host name. Its last label has a letter, unlike a mistyped IP address.
var dnsName = regexp.MustCompile(`^([a-z0-9][a-z0-9_-]*\.)*([0-9][0-9_-]*)?[a-z][a-z0-9_-]*$`)

// reservedNames have another meaning in the directory or in a certificate.
var reservedNames = []string{
	pki.CAName, auth.ClusterDNSName, replacedDir, IdentityFile, credentialsFile, stateFile, FleetFile, GateBundleDir,
	SyncFile, formerCAKey,
}

// parseHost accepts an IP address or a DNS name, and gives it one spelling.
func parseHost(text string) (Host, error) {
	name := strings.Trim(text, "[] ")
	name = strings.ToLower(strings.TrimSuffix(name, "."))

	ip, err := netip.ParseAddr(name)
	ip = ip.Unmap()
	isHostAddress := err == nil && !ip.IsUnspecified() && !ip.IsMulticast() && ip.Zone() == ""
	switch {
	case isHostAddress && ip.Is6():
		return Host{ID: "ip6-" + strings.ReplaceAll(ip.String(), ":", "-"), Address: ip.String()}, nil
	case isHostAddress:
		return Host{ID: ip.String(), Address: ip.String()}, nil
	case !dnsName.MatchString(name) || len(name) > hastate.MaxNameBytes:
		return Host{}, fmt.Errorf("host %q: use an IP address or a DNS name of up to %d bytes, without a user or port",
			text, hastate.MaxNameBytes)
	case slices.Contains(reservedNames, name) || keyFileName.MatchString(name):
		return Host{}, fmt.Errorf("the host name %q is reserved: use its full name or IP address", text)
	}
	return Host{ID: name, Address: name}, nil
}
