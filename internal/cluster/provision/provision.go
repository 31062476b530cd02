// SPDX-License-Identifier: Apache-2.0

// Package provision turns the operator's FleetFile into the directory of "hactl init": the
// operator's keys at the top, and a subdirectory for each host.
//
// Each host has a node of its own, with the host's vote and its client port, and one node without a
// vote for each model server. The state of a run is written last, so an interrupted one can be
// repeated.
package provision

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/servers"
)

// Files of the operator, files in a host's directory, and directories on a host.
const (
	FleetFile     = "fleet.yaml"
	ClientKeyFile = "client-key"
	IdentityFile  = "backup-identity"
	stateFile     = "init.yaml"
	replacedDir   = "replaced"

	ConfigFile      = "hanode.yaml"
	KeepalivedFile  = "keepalived.conf"
	ServersFile     = "servers.yaml"
	envFile         = "node.env"
	gateKeysFile    = "client-keys"
	credentialsFile = "s3-credentials"

	dataDir       = "/var/lib/hanode"
	ServerDataDir = "/var/lib/hanode-servers"
)

const year = 365 * 24 * time.Hour

// Request is one run. Its flags write FleetFile if there is none, and otherwise add or replace
// hosts in it.
type Request struct {
	Settings
	Dir       string
	Hosts     []string
	Witnesses []string
	// Replace is a host that leaves the cluster. It may also be listed as a new host.
	Replace string
	// AllowExposed and Verbatim set those keys of the model.
	AllowExposed, Verbatim bool
	// S3Credentials is an AWS credentials file.
	S3Credentials string
	// CheckStore validates a backup location without a connection to it. It may be nil.
	CheckStore func(location, endpoint, credentialsFile string) error
}

// Plan is a validated request.
type Plan struct {
	File
	Outcome
	// Hosts is the whole cluster after the run.
	Hosts    []Host
	Warnings []string
	// KeyFile has a client's key. It is empty if FleetFile has the keys themselves.
	KeyFile string

	dir    string
	layout *layout
	before state
	next   state
	// replaced is the host of Request.Replace.
	replaced    string
	credentials []byte
	// What Write does, with paths relative to dir.
	moves        [][2]string
	writes       map[string]string
	certificates []pki.Request
	written      bool
}

// NewPlan checks a request against the directory, and writes nothing.
func NewPlan(r Request) (*Plan, error) {
	p := &Plan{dir: r.Dir, writes: map[string]string{}}
	if err := p.readCredentials(r.S3Credentials); err != nil {
		return nil, err
	}
	adopted, err := p.readState()
	if err != nil {
		return nil, err
	}
	p.layout, err = p.readFile(r, adopted)
	if err != nil {
		return nil, err
	}
	p.File = p.layout.File
	if err := p.checkSize(); err != nil {
		return nil, err
	}
	if err := p.checkBackups(r); err != nil {
		return nil, err
	}
	p.Warnings = append(p.Warnings, p.layout.warnings()...)
	p.next = state{
		Recipient: p.before.Recipient,
		KeyFiles:  map[string]string{},
		History:   p.before.History,
		Formed:    p.before.Formed,
	}
	if err := p.render(p.layout, KeepalivedFile+".tmpl"); err != nil {
		return nil, err
	}
	p.writes[targetsFile] = p.layout.metricsTargets()
	return p, p.compare()
}

func (p *Plan) readCredentials(given string) (err error) {
	p.credentials, err = os.ReadFile(p.Path(credentialsFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if given == "" {
		return nil
	}
	data, err := os.ReadFile(given)
	if err == nil && p.credentials != nil && !bytes.Equal(data, p.credentials) {
		return fmt.Errorf("--s3-credentials-file differs from %s: replace that file, and run init without the flag",
			p.Path(credentialsFile))
	}
	p.credentials = data
	p.writes[credentialsFile] = string(data)
	return err
}

// readState also returns the file that describes a directory of release 0.3.0.
func (p *Plan) readState() (adopted []byte, err error) {
	data, err := os.ReadFile(p.Path(stateFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var format struct{ Version int }
	err = cmp.Or(err, yaml.Unmarshal(input.Text(data), &format))
	switch {
	case err != nil:
	case format.Version == 0:
		return p.adopt(data)
	case format.Version != stateVersion:
		err = fmt.Errorf("it has version %d, and this hactl reads %d: upgrade hactl", format.Version, stateVersion)
	default:
		err = yaml.Unmarshal(input.Text(data), &p.before)
		p.before.noteReleasedCommands()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", p.Path(stateFile), err)
	}
	return nil, nil
}

// readFile returns the layout of FleetFile, as the flags write or change it.
func (p *Plan) readFile(r Request, adopted []byte) (*layout, error) {
	text, err := os.ReadFile(p.Path(FleetFile))
	switch {
	case !errors.Is(err, fs.ErrNotExist):
	case adopted != nil:
		text = adopted
		err = nil
		p.writes[FleetFile] = string(adopted)
	case p.before.Hosts != nil:
		return nil, fmt.Errorf("%s is missing: put it back", p.Path(FleetFile))
	case len(r.Hosts) == 0:
		return nil, fmt.Errorf("--hosts is required, unless %s describes the deployment", p.Path(FleetFile))
	case r.Replace != "":
		return nil, fmt.Errorf("--replace is %q, but %s has no hosts yet", r.Replace, p.dir)
	default:
		text = r.file().text()
		p.writes[FleetFile] = string(text)
		return newLayout("", text, p.before)
	}
	if err != nil {
		return nil, err
	}
	l, err := newLayout(p.Path(FleetFile), text, p.before)
	if err != nil {
		return nil, err
	}
	edited, err := p.applyFlags(l, text, r)
	if err != nil || bytes.Equal(edited, text) && p.replaced == "" {
		return l, err
	}
	p.writes[FleetFile] = string(edited)
	remaining := state{Hosts: maps.Clone(p.before.Hosts)}
	delete(remaining.Hosts, p.replaced)
	return newLayout("", edited, remaining)
}

func (f *File) backsUpToS3() bool { return strings.HasPrefix(f.BackupTo, "s3://") }

// checkBackups validates the backup settings without a connection to the store.
func (p *Plan) checkBackups(r Request) error {
	credentials := r.S3Credentials
	if !p.backsUpToS3() && credentials != "" {
		return errors.New("--s3-endpoint and --s3-credentials-file need --backup-to s3://BUCKET/PREFIX")
	}
	if !p.backsUpToS3() {
		p.credentials = nil
	} else if credentials == "" && p.credentials != nil {
		credentials = p.Path(credentialsFile)
	}
	if p.BackupTo == "" || r.CheckStore == nil {
		return nil
	}
	if err := r.CheckStore(p.BackupTo, p.S3Endpoint, credentials); err != nil {
		return p.layout.root.key("backup_to").errorf("%w", err)
	}
	return nil
}

// render generates the hosts' files, and records them in the next state.
func (p *Plan) render(l *layout, keepalivedTemplate string) (err error) {
	r := renderer{layout: l, dir: p.dir, credentials: p.credentials, keepalivedTemplate: keepalivedTemplate}
	r.clientKeys, err = p.clientKeys(l)
	if err != nil {
		return err
	}
	if l.BackupTo != "" {
		p.next.Recipient, err = p.backupRecipient()
		if err != nil {
			return err
		}
	}
	r.recipient = p.next.Recipient
	p.next.Version = stateVersion
	p.next.Hosts = map[string]hostRecord{}
	err = r.render()
	p.next.Revision = stateRevision
	for _, h := range l.hosts {
		p.next.Hosts[h.ID] = h.hostRecord
	}
	return err
}

// Write carries the plan out.
func (p *Plan) Write() error {
	// Only the first run creates the CA, so the operator may move its key away.
	if p.before.Hosts == nil && !exists(p.Path("ca.pem")) {
		if _, err := pki.Init(p.dir, 10*year); err != nil {
			return err
		}
	}
	if p.before.Hosts == nil && !exists(p.Path("admin.pem")) {
		if _, err := pki.Issue(p.dir, pki.Request{Name: "admin", Role: auth.Admin, ValidFor: year}); err != nil {
			return err
		}
	}
	for _, move := range p.moves {
		err := cmp.Or(os.MkdirAll(p.Path(replacedDir), 0o700), os.Rename(p.Path(move[0]), p.Path(move[1])))
		if err != nil {
			return err
		}
	}
	// Generated secrets go first, so that the run after an interrupted one puts the same into the
	// hosts' files.
	rank := func(name string) int {
		return slices.Index([]bool{name != FleetFile && filepath.Dir(name) == ".", true}, true)
	}
	for _, name := range slices.SortedFunc(maps.Keys(p.writes), func(a, b string) int {
		return cmp.Or(rank(a)-rank(b), cmp.Compare(a, b))
	}) {
		if err := p.write(name, []byte(p.writes[name])); err != nil {
			return err
		}
	}
	for _, request := range p.certificates {
		if _, err := pki.Issue(p.dir, request); err != nil {
			return err
		}
	}
	for _, h := range p.Hosts {
		if name := filepath.Join(h.ID, "ca.pem"); !exists(p.Path(name)) {
			ca, err := os.ReadFile(p.Path("ca.pem"))
			if err != nil {
				return err
			}
			if err := p.write(name, ca); err != nil {
				return err
			}
		}
	}
	if _, err := writeGateBundle(p.dir, p.Endpoints()); err != nil {
		return err
	}
	p.written = true
	return p.WriteRevision()
}

func (p *Plan) writeState() error {
	return p.write(
		stateFile,
		append(
			[]byte("# What `hactl init` has decided and written. Do not edit it: edit "+FleetFile+".\n"),
			encodeYAML(p.next)...,
		),
	)
}

func (p *Plan) write(name string, data []byte) error {
	return cmp.Or(os.MkdirAll(filepath.Dir(p.Path(name)), 0o700), fsutil.WriteFile(p.Path(name), data))
}

// Path returns the path of a file in the directory.
func (p *Plan) Path(names ...string) string { return filepath.Join(p.dir, filepath.Join(names...)) }

// Endpoints are the gRPC addresses of all hosts, sorted.
func (p *Plan) Endpoints() (list []string) {
	for _, h := range p.Hosts {
		list = append(list, h.endpoint(grpcPorts))
	}
	slices.Sort(list)
	return list
}

// URL is the best gate for clients: the virtual address, or else a witness, which outlives the
// model servers' hosts.
func (p *Plan) URL() string {
	host := p.Hosts[max(0, slices.IndexFunc(p.Hosts, func(h Host) bool { return h.Witness }))].Address
	if p.VIP != "" {
		host = p.vip().String()
	}
	return "https://" + net.JoinHostPort(p.gateName(host), strconv.Itoa(gatePorts))
}

// Drill describes a test of the first model's failover.
type Drill struct {
	// Group and Model are empty if there is no choice.
	Group, Model, Fault, URL string
}

// Drill returns the test to suggest.
func (p *Plan) Drill() Drill {
	group := p.layout.groups[0]
	m := p.Models[group]
	d := Drill{Model: m.Model, Fault: "kill-server", URL: p.URL() + servers.Of(m.Preset).Init.ProbePath}
	if len(m.Command) == 0 {
		d.Fault = "switchover"
	}
	r := p.layout.routes[slices.IndexFunc(p.layout.routes, func(r route) bool { return r.Group == group })]
	if r.Name != "*" {
		d.Model = r.Name
	}
	if len(p.Models) > 1 || d.Model != m.Model {
		d.Group = group
	}
	return d
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
