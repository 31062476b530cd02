// SPDX-License-Identifier: Apache-2.0

package rig

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/fleet/provision"
)

// runInit takes the gate's settings from a real "hactl init" directory, so that they cannot drift.
// The rig has its own addresses and certificates, because its nodes move between hosts.
func (r *Rig) runInit() error {
	const host = "localhost"
	plan, err := provision.NewPlan(provision.Request{
		Dir: filepath.Join(r.options.Dir, "init"), Hosts: []string{host}, Preset: "vllm",
	})
	if err == nil {
		err = plan.Write()
	}
	if err != nil {
		return err
	}
	var written struct{ Gate map[string]any }
	config, configErr := os.ReadFile(plan.Path(host, provision.ConfigFile))
	key, keyErr := os.ReadFile(plan.Path(provision.ClientKeyFile))
	if err := errors.Join(configErr, keyErr, yaml.Unmarshal(config, &written)); err != nil {
		return err
	}
	keysFile, ok := written.Gate["api_keys_file"].(string)
	if !ok {
		return errors.New("the configuration has no gate.api_keys_file")
	}
	written.Gate["api_keys_file"] = plan.Path(host, keysFile)
	delete(written.Gate, "listen")
	delete(written.Gate, "tls")
	r.initGate, r.clientKey = written.Gate, strings.TrimSpace(string(key))
	return nil
}

// ClientKey is the API key that the gates require, or empty without Options.Init.
func (r *Rig) ClientKey() string { return r.clientKey }
