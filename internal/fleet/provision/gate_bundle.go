// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

const (
	// GateBundleDir is the directory that "hanode gate" takes on an application's host.
	GateBundleDir = "app-gate"
	// GateBundleURL is where that gate listens.
	GateBundleURL    = "http://" + gateBundleListen
	gateBundleListen = "127.0.0.1:7080"
	gateBundleCert   = "gate.pem"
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

// generatedMembers matches the members in gateBundleConfig, unless they were edited to have other
// ports or another form. Its group is the text between the brackets.
var generatedMembers = regexp.MustCompile(`(?m)^members: \[((?:"[^"]+:` + strconv.Itoa(grpcBasePort) + `"(?:, )?)+)\]`)

// quotedEndpoints returns the members for gateBundleConfig.
func (p *Plan) quotedEndpoints() string {
	var quoted []string
	for _, endpoint := range p.Endpoints() {
		quoted = append(quoted, strconv.Quote(endpoint))
	}
	return strings.Join(quoted, ", ")
}

// planGateCertificate retires a bundle whose certificate expires soon, so that Write makes a new
// one. Without the CA's key, Write cannot.
func (p *Plan) planGateCertificate() {
	if !p.has("ca.key") {
		return
	}
	if !p.has(GateBundleDir) {
		p.note(GateBundleDir, "written, with a new certificate")
		return
	}
	cert, err := pki.Read(p.Path(GateBundleDir, gateBundleCert))
	if err == nil && p.needsRenewal(cert, pki.CAName) {
		p.retire(GateBundleDir, "renewed"+p.adviceToCopyBundle())
		return
	}
	p.planCopyOfCA(path.Join(GateBundleDir, caFile), "replaced"+p.adviceToCopyBundle())
}

// adviceToCopyBundle ends the description of a change in the bundle, unless a run delivers it.
func (p *Plan) adviceToCopyBundle() string {
	if len(p.AppGates) > 0 {
		return ""
	}
	return ", so copy it to the applications' hosts again, or list them under app_gates"
}

// planGateMembers keeps the members of an existing bundle current.
func (p *Plan) planGateMembers() {
	name := path.Join(GateBundleDir, "gate.yaml")
	data, err := os.ReadFile(p.Path(name))
	retired := slices.ContainsFunc(p.moves, func(m move) bool { return m.from == GateBundleDir })
	if err != nil || retired {
		return // Write makes a new one, if it can
	}

	text := string(data)
	match := generatedMembers.FindStringSubmatchIndex(text)
	if match == nil {
		if len(p.Leaving) > 0 {
			p.warnf("the members in %s were edited by hand: make sure that they are still hosts of the cluster",
				p.Path(name))
		}
		return
	}

	start := match[2]
	end := match[3]
	if members := p.quotedEndpoints(); text[start:end] != members {
		p.writes[name] = text[:start] + members + text[end:]
		p.note(name, "new members, so copy it to the applications' hosts again; a running gate needs no restart")
	}
}

// writeGateBundle writes GateBundleDir, unless it exists or the CA's key is missing.
func (p *Plan) writeGateBundle() error {
	_, keyErr := os.Stat(p.Path("ca.key"))
	if p.has(GateBundleDir) || keyErr != nil {
		return nil
	}
	ca, err := os.ReadFile(p.Path("ca.pem"))
	if err != nil {
		return err
	}

	// Fill a temporary directory, so that an interrupted run leaves no incomplete bundle.
	draft, err := os.MkdirTemp(p.dir, "."+GateBundleDir)
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(draft) }()

	request := pki.Request{Name: "gate", Role: auth.Gate, ValidFor: p.lifetime(), OutDir: draft}
	if _, err := pki.Issue(p.dir, request); err != nil {
		return err
	}
	if err := fsutil.WriteFile(filepath.Join(draft, "ca.pem"), ca); err != nil {
		return err
	}
	config := fmt.Appendf(nil, gateBundleConfig, gateBundleListen, p.quotedEndpoints())
	if err := fsutil.WriteFile(filepath.Join(draft, "gate.yaml"), config); err != nil {
		return err
	}
	return os.Rename(draft, p.Path(GateBundleDir))
}
