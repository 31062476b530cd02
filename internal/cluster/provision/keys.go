// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"filippo.io/age"
	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/security/clientkeys"
)

const (
	keysHeader = "# One NAME: KEY per line, the same on all hosts.\n"
	// defaultKeyName is the name of ClientKeyFile's key in a file without keys.
	defaultKeyName = "default"
	minKeyLength   = 16
)

var (
	// keyFileName matches an item of File.Keys that names a file in the directory.
	keyFileName = regexp.MustCompile(`^` + ClientKeyFile + `(?:-[\w-]+)?$`)
	keyName     = regexp.MustCompile(`^\w[\w.@+-]{0,127}$`)
	// keyOptions matches what clientEntry.options returns.
	keyOptions = regexp.MustCompile(`(?: (?:groups|rate|concurrent)=\S+)+$`)
	keyText    = regexp.MustCompile(`^\w[\w.+/=~-]*$`)
)

// clientEntry is the value of one name in File.Keys. Env and File stand for one more item of Keys.
type clientEntry struct {
	Keys       keyList  `yaml:"keys,omitempty"`
	Env        string   `yaml:"env,omitempty"`
	File       string   `yaml:"file,omitempty"`
	Models     []string `yaml:"models,omitempty" input:"list"`
	Rate       string   `yaml:"rate,omitempty"`
	Concurrent int      `yaml:"concurrent,omitempty"`
}

// DecodeForm implements input.SeveralForms.
func (c *clientEntry) DecodeForm(n *yaml.Node, decode func(*yaml.Node, any)) error {
	type plain clientEntry
	if n.Kind != yaml.MappingNode {
		decode(n, &c.Keys)
		return nil
	}
	decode(n, (*plain)(c))
	if c.Env != "" {
		c.Keys = append(c.Keys, secret{Env: c.Env})
	}
	if c.File != "" {
		c.Keys = append(c.Keys, secret{File: c.File})
	}
	return nil
}

// MarshalYAML implements yaml.Marshaler, for the keys that are adopted from a directory of release
// 0.3.0.
func (c clientEntry) MarshalYAML() (any, error) { return c.Keys, nil }

// with returns the entry with one more item.
func (c clientEntry) with(item string) clientEntry {
	c.Keys = append(c.Keys, secret{Value: item, bare: item == ClientKeyFile || !referencePattern.MatchString(item)})
	return c
}

type keyList []secret

// DecodeForm implements input.SeveralForms.
func (l *keyList) DecodeForm(n *yaml.Node, decode func(*yaml.Node, any)) error {
	switch n.Kind {
	case yaml.ScalarNode:
		for _, item := range input.List(n.Value) {
			*l = append(*l, secret{Value: item, bare: true})
		}
	case yaml.MappingNode:
		*l = keyList{{}}
		decode(n, &(*l)[0])
	default:
		decode(n, (*[]secret)(l))
	}
	return nil
}

// options returns what follows each of the entry's keys in the gates' key file.
func (c clientEntry) options(l *layout, at position) (text string, err error) {
	if at.key("models").node != nil && len(c.Models) == 0 {
		return "", at.key("models").errorf("the list is empty: remove it to allow all models, or remove the key")
	}
	for i, group := range c.Models {
		if _, ok := l.Models[group]; !ok {
			return "", at.key("models").item(i).errorf("%q is not one of this file's models: use %s",
				group, strings.Join(l.groups, ", "))
		}
	}
	if len(c.Models) > 0 {
		text = " groups=" + strings.Join(c.Models, ",")
	}
	if c.Rate != "" {
		if _, _, err := input.Rate(c.Rate); err != nil {
			return "", at.key("rate").errorf("%w", err)
		}
		text += " rate=" + strings.Join(strings.Fields(c.Rate), "")
	}
	if at.key("concurrent").node != nil && c.Concurrent < 1 {
		return "", at.key("concurrent").errorf("use 1 or more, or remove it for no limit")
	}
	if c.Concurrent > 0 {
		text += " concurrent=" + strconv.Itoa(c.Concurrent)
	}
	return text, nil
}

// clientKeys returns the gates' key file. It generates the keys whose files have never existed.
func (p *Plan) clientKeys(l *layout) (string, error) {
	entries := l.Keys
	owners := map[string]string{}
	text := keysHeader
	inUse := p.before.clientKeys()
	if len(entries) == 0 {
		entries = map[string]clientEntry{defaultKeyName: clientEntry{}.with(ClientKeyFile)}
	}
	p.KeyFile = ""
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		at := l.root.key("keys").key(name)
		entry := entries[name]
		if !keyName.MatchString(name) || len(entry.Keys) == 0 {
			return "", at.errorf("write a one-word name and its keys, such as app: [%s-app] or app: {env: APP_KEY}",
				ClientKeyFile)
		}
		options, err := entry.options(l, at)
		if err != nil {
			return "", err
		}
		if at.key("keys").node != nil {
			at = at.key("keys")
		}
		for i, item := range entry.Keys {
			key, err := p.readKey(name, item, inUse, len(entry.Models) > 0)
			if err != nil {
				return "", at.item(i).errorf("%w", err)
			}
			if owners[key] != "" {
				return "", at.item(i).errorf("this key is already listed for %s", owners[key])
			}
			owners[key] = name
			text = text + name + ": " + key + options + "\n"
		}
	}
	if old := p.before.KeyFiles[ClientKeyFile]; old != "" && owners[old] == "" && p.next.KeyFiles[ClientKeyFile] == "" {
		p.Warnings = append(p.Warnings, fmt.Sprintf("the key in %s will stop working: to keep it, add %s: [%s] to keys",
			p.Path(ClientKeyFile), defaultKeyName, ClientKeyFile))
	}
	return text, nil
}

// readKey returns the key that an item stands for.
func (p *Plan) readKey(name string, item secret, inUse clientkeys.Set, restricted bool) (key string, err error) {
	const advice = "write {file: PATH} or {env: NAME}, or {value: KEY} if it is the key itself"
	generated := item.bare && keyFileName.MatchString(item.Value)
	switch {
	case generated:
		key, err = p.keyInFile(item.Value)
		item.File = item.Value
	case !item.bare || !p.looksLikeReference(item.Value):
		key, err = item.read(p.dir)
		key = strings.TrimSpace(key)
	case inUse[clientkeys.Hash(item.Value)] != "": // release 0.4.0 took it for a key, and clients may send it
		p.Warnings = append(p.Warnings, fmt.Sprintf(
			"a key of %s looks like a path or a variable, but that text itself is the key, and can be guessed: %s",
			name, advice,
		))
		key = item.Value
	default:
		return "", errors.New("this looks like a path or a variable: " + advice)
	}
	if item.File != "" && (p.KeyFile == "" || !restricted) {
		p.KeyFile = userPath(p.dir, item.File)
	}
	if err == nil && (!keyText.MatchString(key) || len(key) < minKeyLength && item.File != ClientKeyFile) {
		err = fmt.Errorf(
			"use a key of at least %d letters and digits, or a file named %s-NAME, which init fills if it is new",
			minKeyLength, ClientKeyFile,
		)
	}
	return key, err
}

// referencePattern matches a misspelled key file, a file name, a path, a variable, and other tools'
// references. A random key in base64 may have slashes, but it has capitals and none of . _ and -.
var referencePattern = regexp.MustCompile(`(?i:^client[-_.]?keys?(?:[-_.][a-z]+\d{0,4})*$|\.(?:txt|key|pem|json|` +
	`ya?ml|env|secret|token)$|^(?:os\.|process\.)?env(?:iron)?[./:]|^file:)` +
	`|^[$~./]|\\|/.*[._-]|[._-].*/|^[^A-Z]*/[^A-Z]*$|^[A-Z]+\d?(?:_[A-Z]*\d?)+$`)

func (p *Plan) looksLikeReference(item string) bool {
	return referencePattern.MatchString(item) || item != "" && exists(p.Path(item))
}

func (p *Plan) keyInFile(name string) (string, error) {
	data, err := os.ReadFile(p.Path(name))
	switch {
	case err == nil:
		p.next.KeyFiles[name] = strings.TrimSpace(string(input.Text(data)))
	case !errors.Is(err, fs.ErrNotExist):
		return "", err
	case p.before.KeyFiles[name] != "":
		p.next.KeyFiles[name] = p.before.KeyFiles[name]
	case p.next.KeyFiles[name] == "":
		p.next.KeyFiles[name] = "ha-" + rand.Text()
		p.writes[name] = p.next.KeyFiles[name] + "\n"
	}
	return p.next.KeyFiles[name], nil
}

// backupRecipient returns the public key of the backup identity, which it generates if there has
// never been one.
func (p *Plan) backupRecipient() (string, error) {
	if p.next.Recipient != "" {
		return p.next.Recipient, nil
	}
	data, err := os.ReadFile(p.Path(IdentityFile))
	if errors.Is(err, fs.ErrNotExist) {
		var identity *age.X25519Identity
		if identity, err = age.GenerateX25519Identity(); err == nil {
			p.writes[IdentityFile] = identity.String() + "\n"
			data = []byte(identity.String())
		}
	}
	for _, word := range bytes.Fields(input.Text(data)) {
		if identity, err := age.ParseX25519Identity(string(word)); err == nil {
			return identity.Recipient().String(), nil
		}
	}
	return "", fmt.Errorf("%s: %w", p.Path(IdentityFile), cmp.Or(err, errors.New("it has no age X25519 private key")))
}
