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
	config    string
}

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

// args form a new cluster of today's hosts, whichever hosts the directory began with.
func (n node) args(all []node, dataDir string) []string {
	var voters []string
	for _, other := range all {
		if !other.Replica {
			voters = append(voters, cmp.Or(other.Advertise, other.Listen))
		}
	}
	args := []string{
		"run", "-c", n.config, "--data-dir", filepath.Join(dataDir, n.ID), "--join", strings.Join(voters, ","),
	}
	if !n.Replica {
		args = append(args, "--bootstrap-expect", strconv.Itoa(len(voters)))
	}
	return args
}
