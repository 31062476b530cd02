// SPDX-License-Identifier: Apache-2.0

package launch

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/base/proc"
)

// AddressesPerHost counts a node's gRPC and HTTP addresses, and its model server's HTTP and gRPC
// addresses, in the order in which HostsAt assigns them.
const AddressesPerHost = 4

// Host is a node and the model server beside it. A change of a field applies to the next start.
type Host struct {
	ID string
	// Program is the hanode that the node runs. It may be of another release.
	Program string
	DataDir string
	// Founders are the gRPC addresses of the nodes that bootstrap the cluster. Other nodes join them.
	Founders []string

	// GRPC is the address for clients and for other nodes.
	GRPC string
	// HTTP is the address of the node's health endpoints and metrics. Empty turns them off.
	HTTP string
	// Gate is the address of the node's gate, if it has one.
	Gate string
	// ModelHTTP is where the model server takes requests.
	ModelHTTP string
	// ModelGRPC is where the model server is promoted and demoted.
	ModelGRPC string

	// Node is the process that Cluster.StartNode started last, or nil.
	Node *proc.Process
	// Model is the process that Cluster.StartModel started last, or nil.
	Model *proc.Process
}

// NewHosts returns the founders n1, n2 and so on, with free loopback addresses. Their data
// directories are below dir.
func NewHosts(count int, program, dir string) ([]*Host, error) {
	addresses, err := proc.Addresses(count * AddressesPerHost)
	if err != nil {
		return nil, err
	}
	return HostsAt(addresses, program, dir), nil
}

// HostsAt is NewHosts with given addresses, AddressesPerHost for each host.
func HostsAt(addresses []string, program, dir string) []*Host {
	var hosts []*Host
	for own := range slices.Chunk(addresses, AddressesPerHost) {
		id := fmt.Sprintf("n%d", len(hosts)+1)
		hosts = append(hosts, &Host{
			ID:        id,
			Program:   program,
			DataDir:   filepath.Join(dir, id),
			GRPC:      own[0],
			HTTP:      own[1],
			ModelHTTP: own[2],
			ModelGRPC: own[3],
		})
	}
	for _, h := range hosts {
		h.Founders = Endpoints(hosts)
	}
	return hosts
}

// Endpoints returns the gRPC addresses of the hosts' nodes.
func Endpoints(hosts []*Host) []string {
	var endpoints []string
	for _, h := range hosts {
		endpoints = append(endpoints, h.GRPC)
	}
	return endpoints
}

// NodeSpec returns the command that runs the host's node, with more arguments at its end.
func (h *Host) NodeSpec(more ...string) proc.Spec {
	args := []string{
		"run", "--node-id", h.ID, "--data-dir", h.DataDir, "--listen", h.GRPC, "--http-listen", h.HTTP,
		"--join", strings.Join(h.Founders, ","),
	}
	if slices.Contains(h.Founders, h.GRPC) {
		args = append(args, "--bootstrap-expect", strconv.Itoa(len(h.Founders)))
	}
	if h.Gate != "" {
		args = append(args, "--gate-listen", h.Gate)
	}
	return proc.Spec{Name: "node " + h.ID, Path: h.Program, Args: append(args, more...)}
}

// ModelSpec returns the command that runs a program as the host's model server.
func (h *Host) ModelSpec(command ...string) proc.Spec {
	return proc.Spec{Name: "model server of " + h.ID, Path: command[0], Args: command[1:]}
}

// InstanceArgs returns the node's arguments for a model server that is built on package server.
func (h *Host) InstanceArgs() []string {
	return []string{"--instance-kind", "grpc", "--instance-target", h.ModelGRPC, "--instance-address", h.ModelHTTP}
}
