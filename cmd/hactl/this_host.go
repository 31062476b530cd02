// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/status/revision"
)

// hostConfigDir has the files of this machine's own node. Tests replace it.
var hostConfigDir = "/etc/hanode"

// ofThisHost fills in the addresses and the certificate of the node whose files are in dir. It
// leaves t as it is unless that node uses TLS.
func (t target) ofThisHost(dir string) (target, error) {
	data, err := os.ReadFile(filepath.Join(dir, provision.ConfigFile))
	_, fleetErr := os.Lstat(filepath.Join(dir, revision.File))
	if errors.Is(err, fs.ErrPermission) && fleetErr == nil {
		return t, adviceError{
			fmt.Errorf("this host is part of a fleet, and there is no context: %w", err),
			"run it with sudo, or get a context with 'hactl login --dir DIR'",
		}
	}

	var node struct {
		Listen    string
		Advertise string
		Join      []string
		TLS       struct{ Cert, Key, CA string }
	}
	_ = yaml.Unmarshal(input.Text(data), &node) // it takes what it understands, and hanode reports the rest
	inDir := func(name string) string {
		if filepath.IsAbs(name) {
			return name
		}
		return filepath.Join(dir, name)
	}
	if node.TLS.Cert == "" || node.TLS.Key == "" || node.TLS.CA == "" {
		return t, nil
	}
	t.TLSCA = inDir(node.TLS.CA)
	t.TLSCert = inDir(node.TLS.Cert)
	t.TLSKey = inDir(node.TLS.Key)

	// Every node's certificate is valid for loopback. The others respond if this node is down.
	own := cmp.Or(node.Listen, defaultEndpoint)
	if host, port, err := net.SplitHostPort(own); err == nil && (host == "" || net.ParseIP(host).IsUnspecified()) {
		own = cmp.Or(node.Advertise, net.JoinHostPort("127.0.0.1", port))
	}
	others := slices.DeleteFunc(node.Join, func(e string) bool { return e == own || checkEndpoint(e) != nil })
	t.Endpoints = append([]string{own}, others...)
	return t, nil
}
