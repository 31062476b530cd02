// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

const (
	// GateBundleDir is the directory that "hanode gate" takes, and GateBundleURL is where that gate
	// listens.
	GateBundleDir, GateBundleURL = "app-gate", "http://" + gateBundleListen
	gateBundleListen             = "127.0.0.1:7080"
)

const gateBundleConfig = `# Written by "hactl init". Copy this directory to an application's host, and run "hanode gate DIRECTORY" there.
# It has no API key: the application sends its own.

# Where the application connects, without TLS.
listen: %s

# One of these must be reachable when the gate starts. It learns all others, and the routes.
members: [%s]

# The certificate has the role gate. The files are next to this one.
tls: {cert: gate.pem, key: gate.key, ca: ca.pem}
`

// generatedMembers matches the line of gateBundleConfig, unless it was edited to have other ports
// or another form.
var generatedMembers = regexp.MustCompile(`(?m)^members: \[((?:"[^"]+:` + strconv.Itoa(grpcPorts) + `"(?:, )?)+)\]`)

func quoteAll(endpoints []string) string {
	quoted := make([]string, len(endpoints))
	for i, endpoint := range endpoints {
		quoted[i] = strconv.Quote(endpoint)
	}
	return strings.Join(quoted, ", ")
}

// planGateMembers keeps the members of an existing bundle current.
func (p *Plan) planGateMembers() {
	name := path.Join(GateBundleDir, "gate.yaml")
	data, err := os.ReadFile(p.Path(name))
	if err != nil || slices.ContainsFunc(p.moves, func(move [2]string) bool { return move[0] == GateBundleDir }) {
		return // Write makes a new one, if it can
	}
	text := string(data)
	members := quoteAll(p.Endpoints())
	if at := generatedMembers.FindStringSubmatchIndex(text); at == nil && len(p.Leaving) > 0 {
		p.Warnings = append(p.Warnings, fmt.Sprintf(
			"the members in %s were edited by hand: make sure that they are still hosts of the cluster",
			p.Path(name),
		))
	} else if at != nil && text[at[2]:at[3]] != members {
		p.writes[name] = text[:at[2]] + members + text[at[3]:]
		p.note(name, "new members, so copy it to the applications' hosts again; a running gate needs no restart")
	}
}

// writeGateBundle writes GateBundleDir, unless that exists or dir has no CA key. endpoints are the
// members' gRPC addresses.
func writeGateBundle(dir string, endpoints []string) (written bool, err error) {
	bundle := filepath.Join(dir, GateBundleDir)
	_, missing := os.Lstat(bundle)
	if _, noKey := os.Stat(filepath.Join(dir, "ca.key")); missing == nil || noKey != nil {
		return false, nil
	}
	ca, err := os.ReadFile(filepath.Join(dir, "ca.pem"))
	if err != nil {
		return false, err
	}
	draft, err := os.MkdirTemp(dir, "."+GateBundleDir) // an interrupted run leaves no incomplete bundle
	if err != nil {
		return false, err
	}
	defer func() { _ = os.RemoveAll(draft) }()
	_, err = pki.Issue(dir, pki.Request{Name: "gate", Role: auth.Gate, ValidFor: 365 * 24 * time.Hour, OutDir: draft})
	err = cmp.Or(err, fsutil.WriteFile(filepath.Join(draft, "ca.pem"), ca),
		fsutil.WriteFile(filepath.Join(draft, "gate.yaml"),
			fmt.Appendf(nil, gateBundleConfig, gateBundleListen, quoteAll(endpoints))))
	if err == nil {
		err = os.Rename(draft, bundle)
	}
	return err == nil, err
}
