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
	"strings"

	"filippo.io/age"

	"github.com/hastate/hastate/internal/base/input"
)

const (
	keysHeader = "# One NAME: KEY per line, the same on all hosts.\n"
	// defaultKeyName is the name of ClientKeyFile's key in a file without keys.
	defaultKeyName = "default"
	minKeyLength   = 16
)

var (
	// keyFileName matches an item of File.Keys that names a file in the directory. Any other is a key.
	keyFileName = regexp.MustCompile(`^` + ClientKeyFile + `(?:-[\w-]+)?$`)
	keyName     = regexp.MustCompile(`^\w[\w.@+-]{0,127}$`)
	keyText     = regexp.MustCompile(`^\w[\w.+/=~-]*$`)
)

// clientKeys returns the gates' key file. It generates the keys whose files have never existed.
func (p *Plan) clientKeys(l *layout) (string, error) {
	keys, owners, text := l.Keys, map[string]string{}, keysHeader
	if len(keys) == 0 {
		keys = map[string][]string{defaultKeyName: {ClientKeyFile}}
	}
	p.KeyFile = ""
	for _, name := range slices.Sorted(maps.Keys(keys)) {
		at := l.root.key("keys").key(name)
		if !keyName.MatchString(name) || len(keys[name]) == 0 {
			return "", at.errorf("write a one-word name and its keys, such as app: [%s-app]", ClientKeyFile)
		}
		for i, item := range keys[name] {
			key, err := item, error(nil)
			if keyFileName.MatchString(item) {
				key, err = p.keyInFile(item)
				p.KeyFile = p.Path(item)
			}
			switch {
			case err != nil:
				return "", at.item(i).errorf("%w", err)
			case !keyText.MatchString(key) || len(key) < minKeyLength && item != ClientKeyFile:
				return "", at.item(i).errorf("use a key of at least %d letters and digits, or a file named %s-NAME, which init fills if it is new", minKeyLength, ClientKeyFile)
			case owners[key] != "":
				return "", at.item(i).errorf("this key is already listed for %s", owners[key])
			}
			owners[key], text = name, text+name+": "+key+"\n"
		}
	}
	return text, nil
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

// backupRecipient returns the public key of the backup identity, which it generates if there has never been one.
func (p *Plan) backupRecipient() (string, error) {
	if p.next.Recipient != "" {
		return p.next.Recipient, nil
	}
	data, err := os.ReadFile(p.Path(IdentityFile))
	if errors.Is(err, fs.ErrNotExist) {
		var identity *age.X25519Identity
		if identity, err = age.GenerateX25519Identity(); err == nil {
			p.writes[IdentityFile], data = identity.String()+"\n", []byte(identity.String())
		}
	}
	for _, word := range bytes.Fields(input.Text(data)) {
		if identity, err := age.ParseX25519Identity(string(word)); err == nil {
			return identity.Recipient().String(), nil
		}
	}
	return "", fmt.Errorf("%s: %w", p.Path(IdentityFile), cmp.Or(err, errors.New("it has no age X25519 private key")))
}
