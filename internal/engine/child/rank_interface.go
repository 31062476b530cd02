// SPDX-License-Identifier: Apache-2.0

package child

import (
	"net"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	// glooVariable names the network interface on which PyTorch's ranks reach each other. Without it,
	// a rank announces the address of its host's name, which is on loopback in Debian and Ubuntu.
	glooVariable = "GLOO_SOCKET_IFNAME"
	// rankHostsVariable brings Config.RankHosts to the keeper. With this prefix, no release takes it
	// for a change of the server's environment.
	rankHostsVariable = "HANODE_RANK_HOSTS"
)

// rankHostsEnviron returns the keeper's variable if the server is a rank.
func (c *Child) rankHostsEnviron() []string {
	if !c.IsWorker() && len(c.cfg.Workers) == 0 {
		return nil
	}
	return []string{rankHostsVariable + "=" + strings.Join(c.cfg.RankHosts, " ")}
}

// chooseRankInterface sets glooVariable for a rank, unless the operator has. It runs in the keeper,
// and returns the options with which a container gets the same.
func chooseRankInterface(command []string) (containerOptions []string) {
	hosts, isRank := os.LookupEnv(rankHostsVariable)
	_ = os.Unsetenv(rankHostsVariable) // the name is valid
	if !isRank || os.Getenv(glooVariable) != "" || strings.Contains(strings.Join(command, " "), glooVariable) {
		return nil
	}

	// The address that a rank announces may be on a faster network than that of its node.
	announced := os.Getenv("VLLM_HOST_IP") + " " + os.Getenv("SGLANG_HOST_IP")
	for host := range strings.FieldsSeq(announced + " " + hosts) {
		if name := interfaceToward(host); name != "" {
			_ = os.Setenv(glooVariable, name)
			return []string{"--env=" + glooVariable}
		}
	}
	return nil
}

// interfaceToward returns the interface with the address from which this host reaches another, or
// itself. It returns "" for a name that leads to loopback.
func interfaceToward(host string) string {
	conn, err := net.DialTimeout("udp", net.JoinHostPort(host, "9"), 2*time.Second) //nolint:noctx // it sends nothing
	if err != nil {
		return ""
	}
	defer func() { _ = conn.Close() }()
	local := conn.LocalAddr().(*net.UDPAddr).IP
	if local.IsLoopback() && !net.ParseIP(host).IsLoopback() {
		return ""
	}

	isLocal := func(address net.Addr) bool {
		network, ok := address.(*net.IPNet)
		return ok && network.IP.Equal(local)
	}
	interfaces, _ := net.Interfaces() // without them, PyTorch's default stands
	for _, candidate := range interfaces {
		if addresses, _ := candidate.Addrs(); slices.ContainsFunc(addresses, isLocal) {
			return candidate.Name
		}
	}
	return ""
}
