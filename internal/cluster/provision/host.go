// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"bytes"
	"cmp"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/servers"
)

const grpcPort, httpPort, gatePort = "7001", "7101", "8443"

//go:embed *.tmpl
var templates embed.FS

// Host is one node of the cluster.
type Host struct {
	// ID is the node ID and the name of the host's directory. Except for IPv6, it is the address.
	ID      string `json:"id"`
	Address string `json:"address"`
	Witness bool   `json:"witness"`
}

var dnsName = regexp.MustCompile(`^([a-z0-9][a-z0-9_-]*\.)*([0-9][0-9_-]*)?[a-z][a-z0-9_-]*$`)

func parseHost(text string) (Host, error) {
	name := strings.ToLower(strings.TrimSuffix(strings.Trim(text, "[] "), "."))
	ip, err := netip.ParseAddr(name)
	switch ip = ip.Unmap(); {
	case err == nil && !ip.IsUnspecified() && !ip.IsMulticast() && ip.Zone() == "":
		if ip.Is6() {
			return Host{ID: "ip6-" + strings.ReplaceAll(ip.String(), ":", "-"), Address: ip.String()}, nil
		}
		name = ip.String()
	case !dnsName.MatchString(name) || len(name) > hastate.MaxNameBytes:
		return Host{}, fmt.Errorf("host %q: use an IP address or a DNS name of up to %d bytes, without a user or port", text, hastate.MaxNameBytes)
	case slices.Contains([]string{pki.CAName, auth.ClusterDNSName, replacedDir, ClientKeyFile, IdentityFile, credentialsFile, settingsFile}, name):
		return Host{}, fmt.Errorf("the host name %q is reserved: use its full name or IP address", text)
	}
	return Host{ID: name, Address: name}, nil
}

// readHosts finds the hosts that have a directory.
func readHosts(dir string) (hosts []Host, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name(), ConfigFile)
		if !exists(path) {
			continue
		}
		var config struct {
			ID                string `yaml:"node_id"`
			Listen, Advertise string
			Instances         []any
		}
		data, err := os.ReadFile(path)
		if err = cmp.Or(err, yaml.Unmarshal(input.Text(data), &config)); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		address, _, err := net.SplitHostPort(cmp.Or(config.Advertise, config.Listen))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		if config.ID == entry.Name() { // otherwise it is a copy
			hosts = append(hosts, Host{ID: config.ID, Address: address, Witness: len(config.Instances) == 0})
		}
	}
	return hosts, nil
}

// writeHost creates a host's directory atomically, from the files that all hosts share and its own.
func (p *Plan) writeHost(h Host, shared map[string][]byte) error {
	tmp, err := os.MkdirTemp(p.dir, ".host-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(tmp) }()
	names, rendered := []string{h.Address}, []string{ConfigFile}
	if p.VIP != "" {
		names, rendered = append(names, p.vip().String()), append(rendered, KeepalivedFile)
	}
	if _, err := pki.Issue(p.dir, pki.Request{Name: h.ID, Role: auth.Node, Hosts: names, ValidFor: year, OutDir: tmp}); err != nil {
		return err
	}
	for name, data := range shared {
		if err := fsutil.WriteFile(filepath.Join(tmp, name), data); err != nil {
			return err
		}
	}
	parsed := template.Must(template.New("").Funcs(template.FuncMap{"quote": quote}).ParseFS(templates, "*.tmpl"))
	for _, name := range rendered {
		var text bytes.Buffer
		if err := parsed.ExecuteTemplate(&text, name+".tmpl", p.templateData(h)); err != nil {
			return err
		}
		if err := fsutil.WriteFile(filepath.Join(tmp, name), text.Bytes()); err != nil {
			return err
		}
	}
	return cmp.Or(os.Rename(tmp, p.Path(h.ID)), fsutil.SyncDir(p.dir))
}

func (p *Plan) templateData(h Host) map[string]any {
	bind := h.Address
	if net.ParseIP(bind) == nil {
		bind = "" // many hosts resolve their own name to a loopback address
	}
	data := map[string]any{
		"Host": h, "Settings": p.Settings, "Command": p.serverCommand(), "Join": p.Endpoints(), "Target": p.serverURL(), "BlindCanary": servers.Of(p.Preset).Init.BlindCanary,
		"Listen": net.JoinHostPort(bind, grpcPort), "Advertise": net.JoinHostPort(h.Address, grpcPort),
		"HTTP": net.JoinHostPort(bind, httpPort), "Gate": net.JoinHostPort(bind, gatePort),
		"Founder":     slices.Contains(p.Founders, h.Address) && !exists(p.Path(replacedDir, h.ID+".1")),
		"Credentials": exists(p.Path(credentialsFile)),
	}
	if p.VIP != "" {
		data["Gate"], data["Health"] = ":"+gatePort, net.JoinHostPort(cmp.Or(bind, "127.0.0.1"), httpPort)
		data["VIP"], data["RouterID"] = p.vip(), cmp.Or(p.vip().As16()[15], 255)
	}
	return data
}

// quote writes a string as YAML, whose double-quoted form has all of Go's escapes.
func quote(text string) string {
	if plainScalar.MatchString(text) {
		var value any
		if yaml.Unmarshal([]byte(text), &value) == nil && value == text {
			return text
		}
	}
	return strconv.Quote(text)
}

var plainScalar = regexp.MustCompile(`^[\w/-][\w./:=-]*\w$`)
