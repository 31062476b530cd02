// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/hanode/config"
)

// All nodes and model servers of a host run as the user hanode, so that user must be able to read
// no secret of the fleet file. The gates get hashes of the client keys. Only root can read the
// other secrets, and systemd passes each node its own. Private keys are renewed while a node runs,
// so they are in a directory that a confined server cannot open (key_dir.go).

var (
	gateKeysPath  = filepath.Join(configDir, provision.GateKeysFile)
	plainKeysPath = filepath.Join(configDir, provision.PlainKeysFile)
)

// secrets says how a host's secret files are protected.
type secrets struct {
	// rootOnly has the paths of the files that only root may read.
	rootOnly map[string]bool
	// stored has the place in KeyDir of each file that is there.
	stored map[string]string
}

// file is installedFile for a file that may be secret.
func (s secrets) file(path string, data []byte) *hostFile {
	if data != nil && s.rootOnly[path] {
		return &hostFile{Data: data, Mode: 0o600}
	}
	file := installedFile(path, data)
	if file != nil {
		file.StoredAt = s.stored[path]
	}
	return file
}

// hideSecrets changes a host's files, which are by destination, so that they can be installed with
// the returned permissions.
func hideSecrets(files map[string][]byte, units []Unit) (secret secrets, err error) {
	secret.rootOnly = map[string]bool{plainKeysPath: true, filepath.Join(configDir, provision.CredentialsFile): true}
	secret.stored = map[string]string{}
	if keys := files[gateKeysPath]; keys != nil && files[plainKeysPath] == nil {
		files[plainKeysPath] = keys
		files[gateKeysPath], err = apikeys.Hashed(gateKeysPath, keys)
		if err != nil {
			return secret, err
		}
	}
	for _, unit := range units {
		if err := secret.add(files, unit); err != nil {
			return secret, unit.explain(err)
		}
	}
	return secret, nil
}

// add adds the secret files of a node, and puts its config.SecretsFile into files.
func (s secrets) add(files map[string][]byte, unit Unit) error {
	var o config.Options
	if err := input.DecodeYAML(files[unit.configFile()], &o); err != nil {
		return err
	}
	envPath := filepath.Join(unit.configDir(), config.EnvFile)
	toldToServer := strings.Join(slices.Concat(o.Child.Command, o.Child.Check), " ") + string(files[envPath])

	passed := map[string][]byte{}
	for _, setting := range o.SecretFiles() {
		path := unit.pathOf(*setting)
		// A server may read its own key from the node's file.
		if files[path] != nil && !strings.Contains(toldToServer, path) {
			passed[path] = files[path]
			s.rootOnly[path] = true
		}
	}
	s.storeKeys(files, unit, o)

	s.rootOnly[envPath] = true
	s.rootOnly[unit.secretsFile()] = true
	if len(passed) > 0 {
		files[unit.secretsFile()] = config.EncodeSecrets(passed)
	} else if files[unit.secretsFile()] != nil || fsutil.IsFile(unit.secretsFile()) {
		files[unit.secretsFile()] = nil
	}
	return nil
}

// pathOf returns the path of a file that the unit's configuration names.
func (u Unit) pathOf(name string) string {
	if filepath.IsAbs(name) {
		return filepath.Clean(name)
	}
	return filepath.Join(u.configDir(), name)
}

func (u Unit) secretsFile() string { return filepath.Join(u.configDir(), config.SecretsFile) }

// checkPassesSecrets refuses the text of a unit that would not give the node its secrets, such as
// the operator's copy of an earlier release's unit.
func (in *installation) checkPassesSecrets(unitText string) error {
	if in.files[in.unit.secretsFile()] == nil || strings.Contains(unitText, config.SecretsFile) {
		return nil
	}
	return fmt.Errorf("%s would not get its secrets: add 'EnvironmentFile=-%s' with 'systemctl edit %[1]s'",
		in.unit.service(), in.unit.secretsFile())
}

// installedSecrets hides the secrets in the files that are already installed, for an upgrade.
type installedSecrets struct {
	// files are as they will be.
	files  map[string][]byte
	secret secrets
	units  []Unit
}

// readInstalledSecrets changes nothing. Nodes that were set up by hand are left out.
func readInstalledSecrets(ctx context.Context) (s installedSecrets, err error) {
	s.files = map[string][]byte{}
	for _, path := range installedPaths() {
		if strings.HasPrefix(path, configDir+"/") && fsutil.IsFile(path) {
			s.files[path], err = os.ReadFile(path)
			if err != nil {
				return s, err
			}
		}
	}
	if s.files[HostUnit.configFile()] == nil {
		return installedSecrets{}, nil
	}

	s.units = append(installedServers(), HostUnit)
	s.secret, err = hideSecrets(s.files, s.units)
	if err != nil {
		return s, err
	}
	for _, unit := range s.units {
		in := &installation{unit: unit, files: s.files}
		text, err := in.unitText(ctx)
		if err != nil {
			return s, err
		}
		if err := in.checkPassesSecrets(text); err != nil {
			return s, err
		}
	}
	return s, nil
}

// pass gives the secrets to the nodes' next processes. The running ones still read the files.
func (s installedSecrets) pass() error {
	var paths []string
	for _, unit := range s.units {
		paths = append(paths, unit.secretsFile())
	}
	return s.write(paths)
}

// hide takes the secrets from the model servers, once no node reads the files that only root may read.
func (s installedSecrets) hide() error {
	paths := slices.Collect(maps.Keys(s.secret.rootOnly))
	paths = slices.AppendSeq(paths, maps.Keys(s.secret.stored))
	// The keys go last, when their plain copy is safe.
	return s.write(append(paths, gateKeysPath))
}

// write writes those of the paths that are in files, and lists any new content in the manifest.
func (s installedSecrets) write(paths []string) error {
	changed := map[string][]byte{}
	var err error
	for _, path := range paths {
		data, planned := s.files[path]
		if !planned || err != nil {
			continue
		}
		old, _ := os.ReadFile(path) // it may be new
		err = s.secret.file(path, data).write(path)
		if err == nil && !bytes.Equal(old, data) {
			changed[path] = data
		}
	}
	if len(changed) == 0 {
		return err
	}
	earlier, readErr := os.ReadFile(manifestPath)
	if readErr != nil {
		return errors.Join(err, readErr)
	}
	return errors.Join(err, installedFile(manifestPath, manifest(string(earlier), changed)).write(manifestPath))
}
