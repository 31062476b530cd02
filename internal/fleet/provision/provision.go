// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"

	"github.com/hastate/hastate/internal/security/pki"
)

// Names at the top of the directory.
const (
	FleetFile     = "fleet.yaml"
	ClientKeyFile = "client-key"
	IdentityFile  = "backup-identity"
	stateFile     = "init.yaml"
	replacedDir   = "replaced"
)

// Files in a host's directory.
const (
	ConfigFile      = "hanode.yaml"
	KeepalivedFile  = "keepalived.conf"
	ServersFile     = "servers.yaml"
	envFile         = "node.env"
	GateKeysFile    = "client-keys"
	credentialsFile = "s3-credentials"
	serverKeyFile   = "server-key"
	serverCAFile    = "server-ca.pem"
)

// Directories on a host.
const (
	dataDir       = "/var/lib/hanode"
	ServerDataDir = "/var/lib/hanode-servers"
)

// Request has the flags of one run. They write FleetFile if there is none, and otherwise add or
// replace hosts in it.
type Request struct {
	Settings
	Dir       string
	Hosts     []string
	Witnesses []string
	// Replace is a host that leaves the cluster. It may also be listed as a new host.
	Replace string
	// AllowExposed sets the model's allow_exposed.
	AllowExposed bool
	// Verbatim sets the model's verbatim.
	Verbatim bool
	// S3Credentials is the path of an AWS credentials file.
	S3Credentials string
	// CheckStore validates a backup location without connecting to it. It may be nil.
	CheckStore func(location, endpoint, credentialsFile string) error
	// CheckNode returns what a node would refuse in a generated ConfigFile, without reading the
	// files that it names. It may be nil.
	CheckNode func(config []byte) error
	// ClusterChecksKeys is set if the caller asks the cluster whether a key was removed earlier.
	ClusterChecksKeys bool
	// Operator is the name in the admin's certificate of a new directory. The default is "admin".
	Operator string
	// AppliedFile is the text of the FleetFile that was applied last, or "" if that is not known.
	AppliedFile string
	// GuardSecrets refuses a secret's value that an earlier run has replaced.
	GuardSecrets bool
	// HostsOnly is for a command that only needs to know what runs where. Its plan reads no secret,
	// accepts edited files, and must not be written.
	HostsOnly bool

	// refound is set by Plan.Refound.
	refound bool
}

// Plan is a validated request, with everything that Write will do.
type Plan struct {
	File
	Outcome
	// Hosts is the whole cluster after the run.
	Hosts    []Host
	Warnings []string
	// KeyFile is the path of a client's key. It is empty if no key comes from a file.
	KeyFile string

	request Request
	dir     string
	layout  *layout
	// before is the state that the last run has left.
	before state
	// next is the state that this run will leave.
	next state
	// replaced is the ID of the host in Request.Replace, or "".
	replaced string
	// credentials is the content of credentialsFile, or nil if the hosts need none.
	credentials []byte
	// secrets has read what FleetFile refers to.
	secrets *secretReader
	// checkNode is Request.CheckNode.
	checkNode func(config []byte) error

	// moves are the renames that Write does first.
	moves []move
	// writes has the content of each file that Write writes, by its path relative to dir.
	writes map[string]string
	// certificates are those that Write issues.
	certificates []pki.Request
	// written is set once Write has done all of those.
	written bool
}

// move is a rename, with paths relative to the directory.
type move struct {
	from string
	to   string
}

// NewPlan checks a request against the directory, and writes nothing.
func NewPlan(request Request) (*Plan, error) {
	p := &Plan{request: request, dir: request.Dir, checkNode: request.CheckNode, writes: map[string]string{}}

	// Read the directory.
	if err := p.readCredentials(request.S3Credentials); err != nil {
		return nil, err
	}
	migratedFile, err := p.readState()
	if err != nil {
		return nil, err
	}
	if request.refound {
		p.before.forgetVotes()
	}
	p.layout, err = p.readLayout(request, migratedFile)
	if err != nil {
		return nil, err
	}
	p.File = p.layout.File

	// Check what concerns the whole fleet.
	if err := p.checkSize(); err != nil {
		return nil, err
	}
	if err := p.checkBackups(request); err != nil {
		return nil, err
	}
	if err := p.checkSafety(); err != nil {
		return nil, err
	}
	p.Warnings = append(p.Warnings, p.layout.warnings()...)

	// Generate the files, and compare them with the directory.
	p.next = state{
		Recipient: p.before.Recipient,
		KeyFiles:  map[string]string{},
		History:   p.before.History,
		Formed:    p.before.Formed,
		Trust:     p.before.Trust,
	}
	if err := p.render(p.layout); err != nil {
		return nil, err
	}
	p.Warnings = append(p.Warnings, p.secrets.warnings()...)
	if err := p.refuseEdits(); err != nil && !request.HostsOnly {
		return nil, err
	}
	p.writes[targetsFile] = p.layout.metricsTargets()
	return p, p.compare()
}

// readLayout returns the layout of FleetFile, as the flags write or change it. migratedFile
// stands in for a missing file, unless it is nil.
func (p *Plan) readLayout(request Request, migratedFile []byte) (*layout, error) {
	text, err := os.ReadFile(p.Path(FleetFile))
	missing := errors.Is(err, fs.ErrNotExist)
	switch {
	case missing && migratedFile == nil:
		return p.layoutFromFlags(request)
	case missing:
		text = migratedFile
		p.writes[FleetFile] = string(migratedFile)
	case err != nil:
		return nil, err
	}

	current, err := newLayout(p.Path(FleetFile), text, p.before)
	if err != nil {
		return nil, err
	}
	edited, err := p.applyFlags(current, text, request)
	if err != nil {
		return nil, err
	}
	if bytes.Equal(edited, text) && p.replaced == "" {
		return current, nil
	}

	// Place everything again. A host that replaces another at the same address starts as a new one.
	p.writes[FleetFile] = string(edited)
	remaining := state{Hosts: maps.Clone(p.before.Hosts)}
	delete(remaining.Hosts, p.replaced)
	return newLayout(setByFlags, edited, remaining)
}

// layoutFromFlags plans the first FleetFile of a directory, and returns its layout.
func (p *Plan) layoutFromFlags(request Request) (*layout, error) {
	switch {
	case !p.before.isEmpty():
		return nil, fmt.Errorf("%s is missing: put it back", p.Path(FleetFile))
	case len(request.Hosts) == 0:
		return nil, fmt.Errorf("--hosts is required, unless %s describes the deployment", p.Path(FleetFile))
	case request.Replace != "":
		return nil, fmt.Errorf("--replace is %q, but %s has no hosts yet", request.Replace, p.dir)
	}
	text := request.file().text()
	p.writes[FleetFile] = string(text)
	return newLayout(setByFlags, text, p.before)
}

// Path returns the path of a file in the directory.
func (p *Plan) Path(names ...string) string { return filepath.Join(p.dir, filepath.Join(names...)) }

// has reports whether a file or a subdirectory exists in the directory.
func (p *Plan) has(names ...string) bool {
	_, err := os.Lstat(p.Path(names...))
	return err == nil
}

func (p *Plan) warnf(format string, args ...any) {
	p.Warnings = append(p.Warnings, fmt.Sprintf(format, args...))
}
