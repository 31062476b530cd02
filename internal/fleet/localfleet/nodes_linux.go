// SPDX-License-Identifier: Apache-2.0

package localfleet

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/provision"
)

// node is what Run reads of a node's configuration.
type node struct {
	ID        string `yaml:"node_id"`
	Listen    string `yaml:"listen"`
	Advertise string `yaml:"advertise"`
	HTTP      string `yaml:"http_listen"`
	Replica   bool   `yaml:"replica"`
	Instances []struct{ Kind, Group, Target, Address string }
	Child     struct{ Command, Hide []string }
	config    string
}

// address returns where other nodes reach it.
func (n node) address() string { return cmp.Or(n.Advertise, n.Listen) }

func readYAML(path string, out any) error {
	data, err := os.ReadFile(path)
	if err = cmp.Or(err, yaml.Unmarshal(input.Text(data), out)); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// readNodes returns each host's own node, followed by those of its servers.
func readNodes(plan *provision.Plan) (nodes []node, err error) {
	for _, h := range plan.Hosts {
		var list provision.ServerList
		if err := readYAML(plan.Path(h.ID, provision.ServersFile), &list); err != nil &&
			!errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for _, dir := range append([]string{""}, list.Servers...) {
			n := node{config: plan.Path(h.ID, dir, provision.ConfigFile)}
			if err := readYAML(n.config, &n); err != nil {
				return nil, err
			}
			nodes = append(nodes, n)
		}
	}
	return nodes, nil
}

// voters returns the addresses of the nodes that vote.
func voters(nodes []node) (addresses []string) {
	for _, n := range nodes {
		if !n.Replica {
			addresses = append(addresses, n.address())
		}
	}
	return addresses
}

// args form a cluster of today's hosts, whichever hosts the directory began with. A new one begins
// from the archive, unless that is "".
func (n node) args(voters []string, dataDir, archive string) []string {
	args := []string{
		"run", "-c", n.config, "--data-dir", filepath.Join(dataDir, n.ID), "--join", strings.Join(voters, ","),
	}
	if n.Replica {
		return args
	}
	args = append(args, "--bootstrap-expect", strconv.Itoa(len(voters)))
	if archive != "" {
		args = append(args, "--restore-from", archive)
	}
	return args
}
