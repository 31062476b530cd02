// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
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

var dnsName = regexp.MustCompile(`^([a-z0-9][a-z0-9_-]*\.)*([0-9][0-9_-]*)?[a-z][a-z0-9_-]*$`)

func parseHost(text string) (Host, error) {
	name := strings.ToLower(strings.TrimSuffix(strings.Trim(text, "[] "), "."))
	ip, err := netip.ParseAddr(name)
	ip = ip.Unmap()
	switch {
	case err == nil && !ip.IsUnspecified() && !ip.IsMulticast() && ip.Zone() == "":
		if ip.Is6() {
			return Host{ID: "ip6-" + strings.ReplaceAll(ip.String(), ":", "-"), Address: ip.String()}, nil
		}
		name = ip.String()
	case !dnsName.MatchString(name) || len(name) > hastate.MaxNameBytes:
		return Host{}, fmt.Errorf("host %q: use an IP address or a DNS name of up to %d bytes, without a user or port",
			text, hastate.MaxNameBytes)
	case slices.Contains(
		[]string{
			pki.CAName, auth.ClusterDNSName, replacedDir, IdentityFile, credentialsFile, stateFile, FleetFile,
			GateBundleDir,
		},
		name,
	),
		keyFileName.MatchString(name):
		return Host{}, fmt.Errorf("the host name %q is reserved: use its full name or IP address", text)
	}
	return Host{ID: name, Address: name}, nil
}
