// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
)

// AppGateDir is the bundle's directory for the packaged hanode-gate service.
const AppGateDir = "/etc/hanode-gate"

// AppGate is a place where "hactl apply" keeps a copy of GateBundleDir current.
type AppGate struct {
	// Address is that of the application's host.
	Address string
	// Dir is the bundle's directory there.
	Dir string
}

// parseAppGate accepts HOST and HOST:/DIRECTORY.
func parseAppGate(text string) (AppGate, error) {
	address, dir, hasDir := strings.Cut(text, ":/")
	host, err := parseHost(address)
	if err != nil {
		return AppGate{}, fmt.Errorf("%w: write HOST, or HOST:/DIRECTORY", err)
	}
	if !hasDir {
		return AppGate{Address: host.Address, Dir: AppGateDir}, nil
	}
	dir = path.Clean("/" + dir)
	if dir == "/" || strings.HasPrefix(dir+"/", installDir+"/") {
		return AppGate{}, fmt.Errorf("%s cannot hold a gate's bundle: use a directory such as %s", dir, AppGateDir)
	}
	return AppGate{Address: host.Address, Dir: dir}, nil
}

// AppGatePlaces returns the items of File.AppGates.
func (f File) AppGatePlaces() (places []AppGate) {
	for _, text := range f.AppGates {
		place, _ := parseAppGate(text) // File.check has accepted it
		if !slices.Contains(places, place) {
			places = append(places, place)
		}
	}
	return places
}

// GateBundle returns the files that an application's host should have. config is the gate.yaml that
// the host has, or "". It keeps its settings, and gets the current members.
//
// Before Write, a certificate that is yet to be issued has a placeholder as its content.
func (p *Plan) GateBundle(config string) (Files, error) {
	isRenewed := slices.ContainsFunc(p.moves, func(m move) bool { return m.from == GateBundleDir })
	if !p.written && (isRenewed || !p.has(GateBundleDir)) {
		return Files{gateBundleCert: notIssued}, nil
	}

	files := Files{}
	for _, name := range []string{caFile, "gate.key", gateBundleCert, "gate.yaml"} {
		data, err := os.ReadFile(p.Path(GateBundleDir, name))
		if err != nil {
			return nil, err
		}
		files[name] = string(data)
		if planned, ok := p.writes[path.Join(GateBundleDir, name)]; ok {
			files[name] = planned
		}
	}
	if config != "" {
		files["gate.yaml"] = generatedMembers.ReplaceAllLiteralString(config, "members: ["+p.quotedEndpoints()+"]")
	}
	return files, nil
}
