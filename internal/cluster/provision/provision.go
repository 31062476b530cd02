// SPDX-License-Identifier: Apache-2.0

// Package provision writes the directory of "hactl init": the operator's keys at the top, and a
// subdirectory for each host. It never changes an existing file, so the subdirectories are the list
// of hosts, and an interrupted run can be repeated.
package provision

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"filippo.io/age"
	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/servers"
)

// Files of the operator, and files in a host's directory.
const (
	ClientKeyFile = "client-key"
	IdentityFile  = "backup-identity"
	settingsFile  = "init.yaml"
	replacedDir   = "replaced"

	ConfigFile      = "hanode.yaml"
	KeepalivedFile  = "keepalived.conf"
	gateKeysFile    = "client-keys"
	credentialsFile = "s3-credentials"
)

const (
	year = 365 * 24 * time.Hour
	// maxHosts is the largest bootstrap_expect.
	maxHosts = 9
)

// Request is one run. Hosts that already have a directory are left alone.
type Request struct {
	Settings
	Dir              string
	Hosts, Witnesses []string
	// Replace is a host that leaves the cluster. It may also be listed as a new host.
	Replace string
	// AllowExposed accepts a command whose server listens beyond loopback.
	AllowExposed bool
	// S3Credentials is the content of an AWS credentials file.
	S3Credentials []byte
}

// Plan is a validated request.
type Plan struct {
	Settings
	// Hosts is the whole cluster after the run, and Added are those that get a directory.
	Hosts, Added []Host
	// Replaced is the ID of the host that leaves, and ReplacedDir is where its directory goes.
	Replaced, ReplacedDir string
	Warnings              []string

	dir         string
	credentials []byte
}

// NewPlan checks a request against the directory, and writes nothing.
func NewPlan(r Request) (*Plan, error) {
	p := &Plan{dir: r.Dir, credentials: r.S3Credentials}
	if err := p.planHosts(r); err != nil {
		return nil, err
	}
	switch data, err := os.ReadFile(p.Path(settingsFile)); {
	case errors.Is(err, fs.ErrNotExist) && len(p.Added) == len(p.Hosts):
		p.Settings = r.Settings
		for _, h := range p.Hosts {
			p.Founders = append(p.Founders, h.Address)
		}
	case err != nil:
		return nil, err
	default:
		if err = input.DecodeYAML(data, &p.Settings); err == nil {
			err = p.validate()
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", p.Path(settingsFile), err)
		}
		if p.Settings, err = p.merge(r.Settings, len(p.Added) > 0); err != nil {
			return nil, err
		}
		if len(p.Added) > 0 && (!exists(p.Path("ca.key")) || !exists(p.Path("ca.pem"))) {
			return nil, fmt.Errorf("a new host needs a certificate: put ca.key and ca.pem back into %s", p.dir)
		}
	}
	if old, err := os.ReadFile(p.Path(credentialsFile)); err == nil && p.credentials != nil && !bytes.Equal(old, p.credentials) {
		return nil, fmt.Errorf("--s3-credentials-file differs from %s, and init overwrites nothing: replace that file and the hosts' copies", p.Path(credentialsFile))
	}
	if slices.ContainsFunc(p.Hosts, func(h Host) bool { return h.Address == p.vip().String() }) {
		return nil, fmt.Errorf("--vip %s is a host's own address: use a free one", p.VIP)
	}
	// A command that an earlier run has accepted gets only a warning.
	if why := p.exposure(); why != "" && !r.AllowExposed && len(r.Command) > 0 && len(p.Added) > 0 {
		return nil, cmp.Or(p.validate(), errors.New(why+", or pass --allow-exposed-server if a firewall or the server's own settings close the port"))
	}
	p.Warnings = append(p.Warnings, p.warnings()...)
	return p, p.validate()
}

func (p *Plan) planHosts(r Request) (err error) {
	if p.Hosts, err = readHosts(p.dir); err != nil {
		return err
	}
	find := func(h Host) int { return slices.IndexFunc(p.Hosts, func(o Host) bool { return o.ID == h.ID }) }
	if r.Replace != "" {
		old, err := parseHost(r.Replace)
		if err != nil || find(old) < 0 || len(p.Hosts) == 1 {
			return fmt.Errorf("--replace is %q: use a host that has a directory in %s, and is not the only one", r.Replace, p.dir)
		}
		p.Replaced, p.Hosts = old.ID, slices.Delete(p.Hosts, find(old), find(old)+1)
		for n := 1; p.ReplacedDir == "" || exists(p.ReplacedDir); n++ {
			p.ReplacedDir = p.Path(replacedDir, fmt.Sprintf("%s.%d", old.ID, n))
		}
	}
	listed := map[string]bool{}
	for i, text := range slices.Concat(r.Hosts, r.Witnesses) {
		h, err := parseHost(text)
		h.Witness = i >= len(r.Hosts)
		switch at := find(h); {
		case err != nil:
			return err
		case listed[h.ID]:
			return fmt.Errorf("host %s is listed twice", h.Address)
		case at >= 0 && p.Hosts[at].Witness != h.Witness:
			return fmt.Errorf("host %s already has another role: add --replace %[1]s", h.Address)
		case at < 0 && h.ID != p.Replaced && exists(p.Path(h.ID)):
			return fmt.Errorf("%s exists, but has no %s for that host: move it away", p.Path(h.ID), ConfigFile)
		case at < 0:
			p.Hosts, p.Added = append(p.Hosts, h), append(p.Added, h)
		}
		listed[h.ID] = true
	}
	modelServers := 0
	for _, h := range p.Hosts {
		if !h.Witness {
			modelServers++
		}
		if !listed[h.ID] && len(listed) > len(p.Added) {
			p.Warnings = append(p.Warnings, fmt.Sprintf("%s is not listed, but stays in the cluster: if it is gone, run init with --replace %[1]s", h.Address))
		}
	}
	switch {
	case modelServers == 0:
		return errors.New("--hosts is required: list the hosts that run a model server")
	case len(p.Hosts) > maxHosts:
		return fmt.Errorf("%d hosts are more than the limit of %d: use several clusters of three or five", len(p.Hosts), maxHosts)
	case len(p.Hosts) < 3 || modelServers < 2:
		p.Warnings = append(p.Warnings, "this cluster cannot survive the loss of a host: that takes two --hosts, and a third one or a --witness for the quorum")
	}
	return nil
}

// Write creates what is missing.
func (p *Plan) Write() error {
	if !exists(p.Path(settingsFile)) {
		if err := p.writeOperatorFiles(); err != nil {
			return err
		}
	}
	if p.credentials != nil {
		if err := p.create(credentialsFile, p.credentials); err != nil {
			return err
		}
	}
	shared, err := p.sharedFiles()
	if err != nil {
		return err
	}
	if p.Replaced != "" {
		if err := cmp.Or(os.MkdirAll(p.Path(replacedDir), 0o700), os.Rename(p.Path(p.Replaced), p.ReplacedDir)); err != nil {
			return err
		}
	}
	for _, h := range p.Added {
		if err := p.writeHost(h, shared); err != nil {
			return err
		}
	}
	_, err = writeGateBundle(p.dir, p.Endpoints())
	return err
}

// writeOperatorFiles writes the settings last. After that no key is created again, so the operator may move keys away.
func (p *Plan) writeOperatorFiles() error {
	if !exists(p.Path("ca.pem")) {
		if _, err := pki.Init(p.dir, 10*year); err != nil {
			return err
		}
	}
	if !exists(p.Path("admin.pem")) {
		if _, err := pki.Issue(p.dir, pki.Request{Name: "admin", Role: auth.Admin, ValidFor: year}); err != nil {
			return err
		}
	}
	if err := p.create(ClientKeyFile, []byte("ha-"+rand.Text()+"\n")); err != nil {
		return err
	}
	if p.BackupTo != "" {
		if err := p.createIdentity(); err != nil {
			return fmt.Errorf("%s: %w", p.Path(IdentityFile), err)
		}
	}
	data, err := yaml.Marshal(p.Settings)
	if err != nil {
		return err
	}
	return p.create(settingsFile, append([]byte("# The settings that `hactl init` gives to hosts that are added later.\n"), data...))
}

// createIdentity sets Recipient from the backup identity, which it creates if there is none.
func (p *Plan) createIdentity() error {
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	if err := p.create(IdentityFile, []byte(identity.String()+"\n")); err != nil {
		return err
	}
	data, err := os.ReadFile(p.Path(IdentityFile))
	for _, word := range bytes.Fields(input.Text(data)) {
		if identity, err := age.ParseX25519Identity(string(word)); err == nil {
			p.Recipient = identity.Recipient().String()
			return nil
		}
	}
	return cmp.Or(err, errors.New("it has no age X25519 private key"))
}

// sharedFiles are the same on all hosts. The gate's keys come from an existing host, because the operator may have changed them.
func (p *Plan) sharedFiles() (files map[string][]byte, err error) {
	read := func(path ...string) []byte {
		data, readErr := os.ReadFile(p.Path(path...))
		err = cmp.Or(err, readErr)
		return data
	}
	files = map[string][]byte{"ca.pem": read("ca.pem")}
	if len(p.Hosts) > len(p.Added) {
		files[gateKeysFile] = read(p.Hosts[0].ID, gateKeysFile)
	} else {
		files[gateKeysFile] = fmt.Appendf(nil, "# One NAME: KEY per line, the same on all hosts.\ndefault: %s\n", bytes.TrimSpace(input.Text(read(ClientKeyFile))))
	}
	if exists(p.Path(credentialsFile)) {
		files[credentialsFile] = read(credentialsFile)
	}
	return files, err
}

// create writes a file unless it exists.
func (p *Plan) create(name string, data []byte) error {
	if exists(p.Path(name)) {
		return nil
	}
	return fsutil.WriteFile(p.Path(name), data)
}

// Path returns the path of a file in the directory.
func (p *Plan) Path(names ...string) string { return filepath.Join(p.dir, filepath.Join(names...)) }

// Endpoints are the gRPC addresses of all hosts, sorted.
func (p *Plan) Endpoints() (list []string) {
	for _, h := range p.Hosts {
		list = append(list, net.JoinHostPort(h.Address, grpcPort))
	}
	slices.Sort(list)
	return list
}

// URL is the best gate for clients: the virtual address, or else a witness, which outlives the model servers' hosts.
func (p *Plan) URL() string {
	host := p.Hosts[max(0, slices.IndexFunc(p.Hosts, func(h Host) bool { return h.Witness }))].Address
	if p.VIP != "" {
		host = p.vip().String()
	}
	return "https://" + net.JoinHostPort(host, gatePort)
}

// ProbeURL is what a drill should probe.
func (p *Plan) ProbeURL() string { return p.URL() + servers.Of(p.Preset).Init.ProbePath }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
