// SPDX-License-Identifier: Apache-2.0

package provision

import (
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

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/gate/apikeys"
)

const (
	keysHeader = "# One NAME: KEY per line, the same on all hosts.\n"
	// defaultKeyName is the name of ClientKeyFile's key if FleetFile lists no keys.
	defaultKeyName = "default"
	minKeyLength   = 16
)

var (
	// keyFileName matches the name of a key file in the directory, which init fills if it is new.
	keyFileName = regexp.MustCompile(`^` + ClientKeyFile + `(?:-[\w-]+)?$`)
	// oneWordName matches the name of a client, or of a variable.
	oneWordName = regexp.MustCompile(`^\w[\w.@+-]{0,127}$`)
	// keyOptions matches what clientEntry.options returns.
	keyOptions = regexp.MustCompile(`(?: (?:groups|rate|concurrent)=\S+)+$`)
	// keyText matches a key itself.
	keyText = regexp.MustCompile(`^\w[\w.+/=~-]*$`)
)

// referencePattern matches a text that was probably meant to say where a key is. A random key in
// base64 may have slashes, but it has capitals and none of . _ and -.
var referencePattern = regexp.MustCompile(strings.Join([]string{
	`(?i:^client[-_.]?keys?(?:[-_.][a-z]+\d{0,4})*$)`,     // a misspelled key file
	`(?i:\.(?:txt|key|pem|json|ya?ml|env|secret|token)$)`, // a file name
	`(?i:^(?:os\.|process\.)?env(?:iron)?[./:]|^file:)`,   // another tool's reference
	`^[$~./]|\\`,                          // a variable with $, or a path by its first character or a backslash
	`/.*[._-]|[._-].*/|^[^A-Z]*/[^A-Z]*$`, // a relative path
	`^[A-Z]+\d?(?:_[A-Z]*\d?)+$`,          // a variable's name
}, "|"))

// clientEntry is the value of one name in File.Keys.
type clientEntry struct {
	Keys keyList `yaml:"keys,omitempty"`
	// Env is short for one more item of Keys, which is in that variable.
	Env string `yaml:"env,omitempty"`
	// File is short for one more item of Keys, which is in that file.
	File string `yaml:"file,omitempty"`
	// Models are the groups that the client may use. If it is empty, the client may use all.
	Models     []string `yaml:"models,omitempty" input:"list"`
	Rate       string   `yaml:"rate,omitempty"`
	Concurrent int      `yaml:"concurrent,omitempty"`
}

// DecodeForm implements input.SeveralForms. An entry is a mapping, or only its keys.
func (c *clientEntry) DecodeForm(node *yaml.Node, decode func(*yaml.Node, any)) error {
	if node.Kind != yaml.MappingNode {
		decode(node, &c.Keys)
		return nil
	}
	type plain clientEntry
	decode(node, (*plain)(c))
	if c.Env != "" {
		c.Keys = append(c.Keys, secret{Env: c.Env})
	}
	if c.File != "" {
		c.Keys = append(c.Keys, secret{File: c.File})
	}
	return nil
}

// with returns the entry with one more item, which is a key or ClientKeyFile. A key that looks like
// a reference is written as {value: KEY}.
func (c clientEntry) with(item string) clientEntry {
	bare := item == ClientKeyFile || !referencePattern.MatchString(item)
	c.Keys = append(c.Keys, secret{Value: item, bare: bare})
	return c
}

// keyList has the keys of one client.
type keyList []secret

// DecodeForm implements input.SeveralForms. The list is a text, one secret, or a list of secrets.
func (l *keyList) DecodeForm(node *yaml.Node, decode func(*yaml.Node, any)) error {
	switch node.Kind {
	case yaml.ScalarNode:
		for _, item := range input.List(node.Value) {
			*l = append(*l, secret{Value: item, bare: true})
		}
	case yaml.MappingNode:
		var only secret
		decode(node, &only)
		*l = keyList{only}
	default:
		decode(node, (*[]secret)(l))
	}
	return nil
}

// options checks the entry's limits, and returns the text that follows each of its keys in
// GateKeysFile.
func (c clientEntry) options(l *layout, at position) (text string, err error) {
	if at.key("models").present() && len(c.Models) == 0 {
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

	if at.key("concurrent").present() && c.Concurrent < 1 {
		return "", at.key("concurrent").errorf("use 1 or more, or remove it for no limit")
	}
	if c.Concurrent > 0 {
		text += " concurrent=" + strconv.Itoa(c.Concurrent)
	}
	return text, nil
}

// gateKeys returns the content of GateKeysFile, and sets p.KeyFile.
func (p *Plan) gateKeys(l *layout) (string, error) {
	entries := l.Keys
	if len(entries) == 0 {
		if at := l.root.key("keys"); at.present() {
			return "", errLastKeyRemoved(at)
		}
		entries = map[string]clientEntry{defaultKeyName: clientEntry{}.with(ClientKeyFile)}
	}

	p.KeyFile = ""
	lines := []string{keysHeader}
	inUse := p.before.clientKeys()
	clientOfKey := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		entry := entries[name]
		at := l.root.key("keys").key(name)
		if !oneWordName.MatchString(name) || len(entry.Keys) == 0 {
			return "", at.errorf("write a one-word name and its keys, such as app: [%s-app] or app: {env: APP_KEY}",
				ClientKeyFile)
		}
		options, err := entry.options(l, at)
		if err != nil {
			return "", err
		}
		if at.key("keys").present() {
			at = at.key("keys")
		}

		for i, item := range entry.Keys {
			key, file, err := p.readKey(name, item, inUse)
			if err != nil {
				return "", at.item(i).errorf("%w", err)
			}
			if other := clientOfKey[key]; other != "" {
				return "", at.item(i).errorf("this key is already listed for %s", other)
			}
			clientOfKey[key] = name
			lines = append(lines, name+": "+key+options+"\n")
			p.offerKeyFile(file, entry)
		}
	}

	p.warnOfDroppedDefaultKey(clientOfKey)
	p.recordRemovedKeys(clientOfKey)
	return strings.Join(lines, ""), nil
}

// errLastKeyRemoved refuses a file whose keys were all removed. It would get the default key, which
// may be one of them.
func errLastKeyRemoved(at position) error {
	return at.errorf("a fleet needs a key: to revoke the last one, write 'keys: {%[1]s: [%[2]s-2]}', "+
		"or to keep the one in %[2]s, write 'keys: {%[1]s: [%[2]s]}'", defaultKeyName, ClientKeyFile)
}

// CheckKeysAgainst refuses a FleetFile without keys if an earlier one has listed the default key.
func (d *Directory) CheckKeysAgainst(earlierText string) error {
	var earlier struct {
		Keys any `yaml:"keys"`
	}
	_ = yaml.Unmarshal(input.Text([]byte(earlierText)), &earlier) // it has been applied
	hasDefaultKey := d.plan.before.clientKeys()[apikeys.Hash(d.plan.before.KeyFiles[ClientKeyFile])] != ""
	if earlier.Keys != nil && len(d.plan.Keys) == 0 && hasDefaultKey {
		return errLastKeyRemoved(d.plan.layout.root.key("keys"))
	}
	return nil
}

// offerKeyFile considers the file of one of a client's keys for p.KeyFile. file is "" if the key is
// not from a file. The first file is kept, unless a later one is for a client that may use all
// models.
func (p *Plan) offerKeyFile(file string, entry clientEntry) {
	if file != "" && (p.KeyFile == "" || len(entry.Models) == 0) {
		p.KeyFile = userPath(p.dir, file)
	}
}

// warnOfDroppedDefaultKey warns if the gates lose the key of ClientKeyFile. That happens as soon as
// the operator lists other keys, and not this one.
func (p *Plan) warnOfDroppedDefaultKey(clientOfKey map[string]string) {
	oldKey := p.before.KeyFiles[ClientKeyFile]
	stillListed := clientOfKey[oldKey] != "" || p.next.KeyFiles[ClientKeyFile] != ""
	if oldKey != "" && !stillListed {
		p.warnf("the key in %s will stop working: to keep it, add %s: [%s] to keys",
			p.Path(ClientKeyFile), defaultKeyName, ClientKeyFile)
	}
}

// readKey returns the key that one of a client's items stands for, and the file that it comes
// from, or "". inUse has the keys of the last run.
func (p *Plan) readKey(client string, item secret, inUse apikeys.ClientKeys) (key, file string, err error) {
	const advice = "write {file: PATH} or {env: NAME}, or {value: KEY} if it is the key itself"
	switch {
	case item.bare && keyFileName.MatchString(item.Value):
		file = item.Value
		key, err = p.readOrGenerateKey(file)
	case item.bare && p.looksLikeReference(item.Value):
		alreadyInUse := inUse[apikeys.Hash(item.Value)] != ""
		if !alreadyInUse {
			return "", "", errors.New("this looks like a path or a variable: " + advice)
		}
		// The gates already take the text for a key, and clients may be sending it.
		p.warnf("a key of %s looks like a path or a variable, but that text itself is the key, and can be guessed: %s",
			client, advice)
		key = item.Value
	default:
		file = item.File
		key, err = p.secrets.read(item, p.secrets.installedKey(client, item))
		key = strings.TrimSpace(key)
	}
	if err != nil {
		return "", "", err
	}

	// The key in ClientKeyFile may have any length.
	tooShort := len(key) < minKeyLength && file != ClientKeyFile
	if tooShort || !keyText.MatchString(key) {
		return "", "", fmt.Errorf(
			"use a key of at least %d letters and digits, or a file named %s-NAME, which init fills if it is new",
			minKeyLength, ClientKeyFile)
	}
	return key, file, nil
}

// looksLikeReference reports whether a text was probably not meant to be the key itself.
func (p *Plan) looksLikeReference(text string) bool {
	return referencePattern.MatchString(text) || (text != "" && p.has(text))
}

// readOrGenerateKey returns the key in one of the directory's key files, and records it in the next
// state. It generates a key only if the file has never existed, or has a removed key.
func (p *Plan) readOrGenerateKey(name string) (string, error) {
	if key := p.next.KeyFiles[name]; key != "" {
		return key, nil
	}
	data, err := os.ReadFile(p.Path(name))
	switch {
	case err == nil:
		p.next.KeyFiles[name] = strings.TrimSpace(string(input.Text(data)))
		p.replaceRemovedKey(name)
	case !errors.Is(err, fs.ErrNotExist):
		return "", err
	case p.before.KeyFiles[name] != "": // the operator has moved the file away
		p.next.KeyFiles[name] = p.before.KeyFiles[name]
		p.warnf("%s is missing, but its key stays valid: to end that, list other keys in %s", p.Path(name), FleetFile)
	default:
		p.generateKey(name)
	}
	return p.next.KeyFiles[name], nil
}

func (p *Plan) generateKey(name string) {
	p.next.KeyFiles[name] = "ha-" + rand.Text()
	p.writes[name] = p.next.KeyFiles[name] + "\n"
}
