// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/input"
)

// target says where a cluster is and how to connect to it.
type target struct {
	Endpoints []string `yaml:"endpoints,omitempty" input:"list"`
	TLSCA     string   `yaml:"tls_ca,omitempty"`
	TLSCert   string   `yaml:"tls_cert,omitempty"`
	TLSKey    string   `yaml:"tls_key,omitempty"`
	Plaintext bool     `yaml:"plaintext,omitempty"`
	// SSH is set if each node is reached through ssh to its host. It is saved in configExtension.
	SSH bool `yaml:"ssh,omitempty"`
}

func (t target) usesTLS() bool { return t.TLSCA != "" || t.TLSCert != "" || t.TLSKey != "" }

// absolute is t with whole paths: a context is used in any folder.
func (t target) absolute() (target, error) {
	for _, path := range []*string{&t.TLSCA, &t.TLSCert, &t.TLSKey} {
		if *path == "" {
			continue
		}
		whole, err := filepath.Abs(*path)
		if err != nil {
			return t, fmt.Errorf("find the path of %s: %w", *path, err)
		}
		*path = whole
	}
	return t, nil
}

// over fills in from base what t leaves open.
func (t target) over(base target) target {
	if len(t.Endpoints) == 0 {
		t.Endpoints = base.Endpoints
	}
	t.SSH = t.SSH || base.SSH
	if t.Plaintext {
		return t
	}
	t.Plaintext = base.Plaintext && !t.usesTLS()
	t.TLSCA = cmp.Or(t.TLSCA, base.TLSCA)
	if t.TLSCert == "" && t.TLSKey == "" { // they belong together
		t.TLSCert = base.TLSCert
		t.TLSKey = base.TLSKey
	}
	return t
}

// isFor reports whether the endpoints are among those of t. One without any is for all.
func (t target) isFor(endpoints []string) bool {
	return len(t.Endpoints) == 0 ||
		!slices.ContainsFunc(endpoints, func(e string) bool { return !slices.Contains(t.Endpoints, e) })
}

// config is the configuration file.
type config struct {
	Current  string            `yaml:"current,omitempty"`
	Contexts map[string]target `yaml:"contexts,omitempty"`
}

// configPath is where the configuration file is.
func configPath() (string, error) {
	if path := os.Getenv("HACTL_CONFIG"); path != "" {
		return path, nil
	}
	dir := os.Getenv("XDG_CONFIG_HOME")
	if dir == "" {
		home, err := os.UserHomeDir()
		if err != nil {
			return "", fmt.Errorf("find the configuration file: %w", err)
		}
		dir = filepath.Join(home, ".config")
	}
	return filepath.Join(dir, "hactl", "config.yaml"), nil
}

// loadConfig reads the configuration file; none is an empty one.
func loadConfig() (config, error) {
	path, err := configPath()
	if err != nil {
		return config{}, err
	}
	raw, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return config{}, nil
	}
	if err != nil {
		return config{}, fmt.Errorf("read the configuration file: %w", err)
	}
	var c config
	if err := input.DecodeYAML(raw, &c); err != nil && !errors.Is(err, input.ErrSeveralDocuments) {
		return config{}, adviceError{
			fmt.Errorf("%w: configuration file %s: %s", hastate.ErrInvalid, path, err.Error()),
			"correct " + path,
		}
	}
	c.readExtension(raw)
	return c, nil
}

// configExtension is the file's second YAML document.
type configExtension struct {
	SSHContexts []string `yaml:"ssh_contexts"`
}

// readExtension ignores a second document that is anything else.
func (c config) readExtension(raw []byte) {
	var extension configExtension
	documents := yaml.NewDecoder(bytes.NewReader(input.Text(raw)))
	if documents.Decode(new(yaml.Node)) != nil || documents.Decode(&extension) != nil {
		return
	}
	for _, name := range extension.SSHContexts {
		if t, ok := c.Contexts[name]; ok {
			t.SSH = true
			c.Contexts[name] = t
		}
	}
}

// encode returns the text of the file.
func (c config) encode() ([]byte, error) {
	var extension configExtension
	c.Contexts = maps.Clone(c.Contexts)
	for _, name := range slices.Sorted(maps.Keys(c.Contexts)) {
		if t := c.Contexts[name]; t.SSH {
			extension.SSHContexts = append(extension.SSHContexts, name)
			t.SSH = false
			c.Contexts[name] = t
		}
	}
	first, err := yaml.Marshal(c)
	if err != nil || extension.SSHContexts == nil {
		return first, err
	}
	second, err := yaml.Marshal(extension)
	return slices.Concat(first, []byte("---\n"), second), err
}

// save writes the configuration file in one step: a crash leaves the old one.
func (c config) save() error {
	path, err := configPath()
	if err != nil {
		return err
	}
	raw, err := c.encode()
	if err != nil {
		return fmt.Errorf("format the configuration file: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("write the configuration file: %w", err)
	}
	err = fsutil.Replace(path, func(w io.Writer) error {
		_, err := w.Write(raw)
		return err
	})
	if err != nil {
		return fmt.Errorf("write the configuration file: %w", err)
	}
	return nil
}

// resolveTarget decides where to connect to: --endpoints, then --context, then
// HACTL_ENDPOINTS, then the current context, then the node on this machine. The current context says nothing of
// how to reach other endpoints than its own: they may be those of another cluster.
func (a *app) resolveTarget() (target, error) {
	t := a.target
	if env := os.Getenv("HACTL_ENDPOINTS"); len(t.Endpoints) == 0 && a.contextName == "" && env != "" {
		t.Endpoints = cleanEndpoints(strings.Split(env, ","))
	}
	cfg, err := loadConfig()
	if err != nil {
		return target{}, err
	}
	name := cmp.Or(a.contextName, cfg.Current)
	if name != "" {
		base, ok := cfg.Contexts[name]
		if !ok {
			return target{}, adviceError{
				fmt.Errorf("context %q: %w", name, hastate.ErrNotFound),
				"see hactl context list, or create it with hactl context set",
			}
		}
		base.Endpoints = cleanEndpoints(base.Endpoints)
		if a.contextName != "" || base.isFor(t.Endpoints) {
			t = t.over(base)
		}
	}
	if len(t.Endpoints) == 0 && a.contextName != "" {
		return target{}, adviceError{
			fmt.Errorf("%w: context %q has no endpoints", hastate.ErrInvalid, name),
			"add them: hactl context set " + name + " --endpoints ...",
		}
	}
	if len(t.Endpoints) == 0 && !t.usesTLS() && !t.Plaintext {
		t, err = t.ofThisHost(hostConfigDir)
		if err != nil {
			return target{}, err
		}
	}
	if len(t.Endpoints) == 0 {
		t.Endpoints = []string{defaultEndpoint}
	}
	return t, nil
}

// cleanEndpoints splits items that are lists themselves, and removes spaces and trailing slashes.
func cleanEndpoints(items []string) []string {
	var endpoints []string
	for _, item := range items {
		if item = strings.TrimSpace(item); strings.HasPrefix(item, "unix:") { // a path may contain anything
			endpoints = append(endpoints, item)
			continue
		}
		for _, endpoint := range input.List(item) {
			endpoints = append(endpoints, input.Address(endpoint))
		}
	}
	if len(items) > 0 && len(endpoints) == 0 {
		return []string{""} // refused later; the default endpoint may be another cluster
	}
	return endpoints
}
