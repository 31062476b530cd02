// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/gate/apikeys"
)

// maxReplacedValues is how many earlier values of a secret are recognized.
const maxReplacedValues = 32

// secretRecord is the state of one reference in FleetFile.
type secretRecord struct {
	Value string `yaml:"value"`
	// Replaced are its earlier values, oldest first.
	Replaced []replacedValue `yaml:"replaced,omitempty"`
}

// replacedValue is a value that an operator has replaced with another.
type replacedValue struct {
	Hash string    `yaml:"hash"`
	By   string    `yaml:"by"`
	At   time.Time `yaml:"at"`
}

// secretReader reads the variables and files that FleetFile refers to. One that the operator lacks
// keeps its value, and a value that has been replaced can be refused.
type secretReader struct {
	dir    string
	before *state
	// applied is Request.AppliedFile, or the zero value.
	applied File
	// hostKeys has the result of keysByClient for each host of the last run.
	hostKeys []map[string][]string
	// operator, guard and hostsOnly are from the Request.
	operator  string
	guard     bool
	hostsOnly bool

	// installed has the records before this run.
	installed map[string]secretRecord
	// next becomes state.Secrets.
	next map[string]secretRecord
	// lacking has the references that have kept their value.
	lacking map[string]bool
}

func (p *Plan) newSecretReader() *secretReader {
	applied, _, _ := parseFile(FleetFile, []byte(p.request.AppliedFile)) // it may be unknown
	var hostKeys []map[string][]string
	for _, host := range p.before.Hosts {
		hostKeys = append(hostKeys, keysByClient(host.Files[GateKeysFile]))
	}
	return &secretReader{
		applied:   applied,
		hostKeys:  hostKeys,
		dir:       p.dir,
		before:    &p.before,
		operator:  cmp.Or(p.request.Operator, adminName),
		guard:     p.request.GuardSecrets,
		hostsOnly: p.request.HostsOnly,
		installed: maps.Collect(maps.All(p.before.Secrets)),
		next:      map[string]secretRecord{},
		lacking:   map[string]bool{},
	}
}

// reference returns how FleetFile refers to a secret, or "" if it has the text itself.
func (s secret) reference() string {
	switch {
	case s.Env != "":
		return "{env: " + s.Env + "}"
	case s.File != "":
		return "{file: " + s.File + "}"
	}
	return ""
}

// read returns a secret's text. installed is what the last run has put in its place, or "".
func (r *secretReader) read(s secret, installed string) (string, error) {
	if s.reference() == "" {
		return s.Value, nil
	}
	return r.resolve(s.reference(), installed, func() (string, error) { return s.read(r.dir) })
}

// readFile is read for a file that is copied whole. Its reference is its name.
func (r *secretReader) readFile(name, installed string, read func(path string) (string, error)) (string, error) {
	return r.resolve(name, installed, func() (string, error) { return read(userPath(r.dir, name)) })
}

func (r *secretReader) resolve(reference, installed string, read func() (string, error)) (string, error) {
	if record, done := r.next[reference]; done {
		return record.Value, nil
	}
	record := r.before.Secrets[reference]
	if !r.before.HasSecrets {
		record.Value = installed
		r.installed[reference] = record
	}
	if r.hostsOnly {
		r.next[reference] = secretRecord{Value: rand.Text()}
		return r.next[reference].Value, nil
	}

	value, err := read()
	isLacking := errors.Is(err, errNotSet) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)
	switch {
	case isLacking && record.Value != "":
		r.lacking[reference] = true
	case isLacking && !r.before.isEmpty():
		return "", fmt.Errorf("%w, and the fleet has no value for it yet", err)
	case err != nil:
		return "", err
	case value != record.Value:
		if record, err = r.replace(record, value); err != nil {
			return "", fmt.Errorf("%s %w", reference, err)
		}
	}
	r.next[reference] = record
	return record.Value, nil
}

// replace returns a record with another value.
func (r *secretReader) replace(record secretRecord, value string) (secretRecord, error) {
	isValue := func(old replacedValue) bool { return old.Hash == apikeys.Hash(strings.TrimSpace(value)) }
	if i := slices.IndexFunc(record.Replaced, isValue); i >= 0 && r.guard {
		return record, fmt.Errorf("has an old value here, which %s replaced at %s: update it, or remove it here "+
			"to keep the installed one; to go back on purpose, add --overwrite",
			record.Replaced[i].By, record.Replaced[i].At.Format(time.RFC3339))
	}

	replaced := slices.Clone(record.Replaced)
	if record.Value != "" {
		replaced = append(replaced, replacedValue{
			Hash: apikeys.Hash(strings.TrimSpace(record.Value)),
			By:   r.operator,
			At:   time.Now().UTC().Truncate(time.Second),
		})
	}
	replaced = slices.DeleteFunc(replaced, isValue)
	return secretRecord{Value: value, Replaced: replaced[max(0, len(replaced)-maxReplacedValues):]}, nil
}

// warnings names the secrets that the operator lacks, so that a mistyped name is noticed.
func (r *secretReader) warnings() []string {
	if len(r.lacking) == 0 {
		return nil
	}
	return []string{"these are not available here, and keep their installed values: " +
		strings.Join(slices.Sorted(maps.Keys(r.lacking)), ", ")}
}

// The methods below find a secret in the files of the last run, for a state without Secrets. They
// return "" unless the file that was applied last had the same reference there.

// installedKey returns one of a client's keys.
func (r *secretReader) installedKey(client string, item secret) string {
	listed := r.applied.Keys[client].Keys
	index := slices.Index(listed, item)
	for _, byClient := range r.hostKeys {
		if keys := byClient[client]; index >= 0 && len(keys) == len(listed) {
			return keys[index]
		}
	}
	return ""
}

// installedVariable returns one of a server's variables.
func (r *secretReader) installedVariable(host *placedHost, s *server, name string) string {
	model := r.applied.Models[s.Group]
	hostKey := ""
	for key := range model.PerHost {
		if parsed, _ := parseHost(key); parsed.ID == host.ID {
			hostKey = key
		}
	}
	if model.placementOn(hostKey).Env[name] != s.Env[name] {
		return ""
	}

	before := r.before.Hosts[host.ID]
	record, known := before.Servers[s.Name]
	if !known {
		return "" // another server has the reference, or the operator needs the value
	}
	return variablesIn(before.Files[path.Join(record.dir(s.Name), envFile)])[name]
}

// installedCopy returns the copy of a file. appliedSource is the name that the applied file has for source.
func (r *secretReader) installedCopy(group, name, source, appliedSource string) string {
	if source != appliedSource {
		return ""
	}
	return r.installedFile(group, name)
}

// installedFile returns a file of one of a group's servers as of the last run, or "". With the group
// "", it looks at all nodes.
func (r *secretReader) installedFile(group, name string) string {
	for _, id := range slices.Sorted(maps.Keys(r.before.Hosts)) {
		files := Files(r.before.Hosts[id].Files)
		for _, dir := range files.nodeDirs() {
			text := files[path.Join(dir, name)]
			if text != "" && (group == "" || files.ServerConfig(dir).Group == group) {
				return text
			}
		}
	}
	return ""
}

// WithdrawSecrets records that the hosts have not got this run's secrets. It follows Write.
func (p *Plan) WithdrawSecrets() error {
	p.next.Secrets = p.secrets.installed
	return p.writeState()
}
