// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/input"
)

const (
	// fileVersion is the format of FleetFile.
	fileVersion = 1
	// maxFileBytes limits the size of FleetFile, and of the secrets that it refers to.
	maxFileBytes = 1 << 20
)

// File is the content of FleetFile. docs/reference/fleet-file.md describes each key.
type File struct {
	Version    int                     `yaml:"version,omitempty"`
	Hosts      []string                `yaml:"hosts,flow" input:"list"`
	Witness    []string                `yaml:"witness,flow,omitempty" input:"list"`
	VIP        string                  `yaml:"vip,omitempty"`
	BackupTo   string                  `yaml:"backup_to,omitempty"`
	S3Endpoint string                  `yaml:"s3_endpoint,omitempty"`
	Profile    string                  `yaml:"profile,omitempty"`
	AccessLog  bool                    `yaml:"access_log,omitempty"`
	AllowPaths []string                `yaml:"allow_paths,flow,omitempty" input:"list"`
	GateTLS    gateTLS                 `yaml:"gate_tls,flow,omitempty"`
	Keys       map[string]clientEntry  `yaml:"keys,flow,omitempty"`
	Gate       block                   `yaml:"gate,omitempty"`
	Instance   block                   `yaml:"instance,omitempty"`
	Node       block                   `yaml:"node,omitempty"`
	PerHost    map[string]HostSettings `yaml:"per_host,omitempty"`
	Models     map[string]Model        `yaml:"models"`

	AppGates            []string      `yaml:"app_gates,flow,omitempty" input:"list"`
	CertificateLifetime time.Duration `yaml:"certificate_lifetime,omitempty"`
	SealSecret          secret        `yaml:"seal_secret,omitempty"`
	VIPInterface        string        `yaml:"vip_interface,omitempty"`
	VIPRouterID         int           `yaml:"vip_router_id,omitempty"`
}

// DecodeForm implements input.SeveralForms. It skips the keys that begin with x-. As in a Compose
// file, they only hold anchors.
func (f *File) DecodeForm(node *yaml.Node, decode func(*yaml.Node, any)) error {
	type plain File
	known := *node
	known.Content = nil
	for keyAndValue := range slices.Chunk(node.Content, 2) {
		if !strings.HasPrefix(keyAndValue[0].Value, "x-") {
			known.Content = append(known.Content, keyAndValue...)
		}
	}
	decode(&known, (*plain)(f))
	return nil
}

// parseFile decodes a file, and checks the values that do not depend on a host. name is for errors,
// and is empty if flags have set the values.
func parseFile(name string, text []byte) (file File, root position, err error) {
	if len(text) > maxFileBytes {
		return file, root, fmt.Errorf("%s is larger than %d bytes", name, maxFileBytes)
	}

	// Decode the text twice: once for its values, and once for their positions.
	var document yaml.Node
	decodeErr := input.DecodeYAML(text, &file)
	syntaxErr := yaml.Unmarshal(input.Text(text), &document)
	if decodeErr != nil || syntaxErr != nil {
		return file, root, fmt.Errorf("%s: %w", name, explainParseError(text, decodeErr, syntaxErr))
	}
	root = position{file: name, line: 1}
	if len(document.Content) > 0 {
		root.node = document.Content[0]
	}

	if err := file.check(root); err != nil {
		return file, root, err
	}
	for _, group := range file.groups(root) {
		model := file.Models[group]
		if err := model.normalize(group, root.key("models").key(group)); err != nil {
			return file, root, err
		}
		file.Models[group] = model
	}
	return file, root, nil
}

// explainParseError replaces the parser's error if the cause is a common mistake in pasted text.
func explainParseError(text []byte, decodeErr, syntaxErr error) error {
	before, _, hasFence := strings.Cut("\n"+string(input.Text(text)), "\n```")
	if hasFence {
		return fmt.Errorf("line %d: remove the lines with ```, which are Markdown", strings.Count(before, "\n")+1)
	}
	if syntaxErr != nil {
		if err := explainCommandSyntax(string(text)); err != nil {
			return err
		}
	}
	return cmp.Or(decodeErr, syntaxErr)
}

// groups returns the keys of Models in the order of the file.
func (f File) groups(root position) []string {
	groups := slices.Sorted(maps.Keys(f.Models))
	lines := map[string]int{}
	for _, group := range groups {
		lines[group] = root.key("models").key(group).line
	}
	slices.SortStableFunc(groups, func(a, b string) int { return lines[a] - lines[b] })
	return groups
}

// pathSegment is * or a literal segment. That cannot look like a parameter, as {id}, <id> and :id do,
// or have a query. Such characters can be percent-encoded.
const pathSegment = `(?:\*|\.*[^.: /*,{<?#[:cntrl:]][^/*,{<?#[:cntrl:]]*)`

// pathPattern matches an item of allow_paths: an optional method, and a path with wildcards.
var pathPattern = regexp.MustCompile(
	`^(?:(?:GET|POST|PUT|PATCH|DELETE):)?(?:(?:/` + pathSegment + `)+(?:/\*\*|/)?|/\*\*|/)$`,
)

// check validates the keys at the top of the file, and normalizes the profile's spelling.
func (f *File) check(root position) error {
	switch {
	case f.Version != 0 && f.Version != fileVersion:
		return root.key("version").errorf("this hactl reads version %d, not %d: upgrade it", fileVersion, f.Version)
	case len(f.Hosts) == 0:
		return root.key("hosts").errorf("it is required: list the hosts that run a model server")
	case len(f.Models) == 0:
		return root.key("models").errorf("it is required: describe at least one model")
	case f.VIP != "" && !f.vip().IsGlobalUnicast():
		return root.key("vip").errorf("%q is not a free IP address in the hosts' subnet, such as 10.0.0.100", f.VIP)
	case (f.GateTLS.Cert == "") != (f.GateTLS.Key == ""):
		return root.key("gate_tls").errorf("it needs both cert and key")
	case root.key("certificate_lifetime").present() && f.CertificateLifetime < minLifetime:
		return root.key("certificate_lifetime").errorf("use %v or more, such as 90d", minLifetime)
	case f.SealSecret.Value != "":
		return root.key("seal_secret").errorf("write {env: NAME} or {file: PATH}, so that the secret is not committed")
	}
	for i, text := range f.AppGates {
		if _, err := parseAppGate(text); err != nil {
			return root.key("app_gates").item(i).errorf("%w", err)
		}
	}

	f.Profile = input.Keyword(f.Profile)
	if _, err := election.ProfileByName(cmp.Or(f.Profile, election.Lan.Name)); err != nil {
		return root.key("profile").errorf("%w", err)
	}
	if err := checkPathPatterns(f.AllowPaths, root.key("allow_paths")); err != nil {
		return err
	}
	return cmp.Or(f.checkSharedPaths(root), f.checkBackupLocation(root), f.checkVIPSettings(root))
}

var interfaceName = regexp.MustCompile(`^[\w.-]{1,15}$`)

// checkVIPSettings checks the keys that keepalived gets besides the address.
func (f *File) checkVIPSettings(root position) error {
	routerID := root.key("vip_router_id")
	if routerID.present() && (f.VIP == "" || f.VIPRouterID < 1 || f.VIPRouterID > 255) {
		return routerID.errorf("use 1 to 255, together with vip")
	}
	interfaces := []position{root.key("vip_interface")}
	for _, host := range slices.Sorted(maps.Keys(f.PerHost)) {
		interfaces = append(interfaces, root.key("per_host").key(host).key("vip_interface"))
	}
	for _, at := range interfaces {
		if at.present() && (f.VIP == "" || !interfaceName.MatchString(at.node.Value)) {
			return at.errorf("use the name of a network interface, such as eth0, together with vip")
		}
	}
	return nil
}

func (f *File) checkBackupLocation(root position) error {
	if input.Keyword(f.BackupTo) == noBackups {
		f.BackupTo = ""
	}
	if f.backsUpToS3() {
		return nil
	}
	if f.S3Endpoint != "" {
		return root.key("s3_endpoint").errorf("the S3 settings need --backup-to s3://BUCKET/PREFIX")
	}
	if f.BackupTo == "" {
		return nil
	}
	dir := strings.TrimPrefix(f.BackupTo, "file://") + "/"
	if !strings.HasPrefix(dir, "/") || strings.HasPrefix(dir, dataDir+"/") {
		return root.key("backup_to").errorf(
			"use s3://BUCKET/PREFIX, or an absolute path on the hosts outside %s, or %s", dataDir, noBackups)
	}
	return nil
}

// vip returns the virtual address without its prefix length. It is invalid if there is none.
func (f File) vip() netip.Addr {
	if prefix, err := netip.ParsePrefix(f.VIP); err == nil {
		return prefix.Addr()
	}
	addr, _ := netip.ParseAddr(f.VIP)
	return addr.WithZone("")
}
