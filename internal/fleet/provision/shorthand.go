// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"bytes"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
)

// Settings are the flags that stand for a file with one model. Release 0.3.0 kept them in
// stateFile.
type Settings struct {
	Preset        string   `yaml:"preset"`
	Command       []string `yaml:"command"`
	Target        string   `yaml:"target"`
	Model         string   `yaml:"model"`
	SinglePrimary bool     `yaml:"single_primary"`
	VIP           string   `yaml:"vip"`
	BackupTo      string   `yaml:"backup_to"`
	S3Endpoint    string   `yaml:"s3_endpoint"`
	// Founders is not a flag. It is only here because the stateFile of release 0.3.0 has it.
	Founders []string `yaml:"founders"`
	// Recipient is not a flag either. It is the public key of the backup identity.
	Recipient string `yaml:"backup_recipient"`
}

// file returns the FleetFile that the flags stand for.
func (r Request) file() File {
	model := Model{
		Preset:        r.Preset,
		Command:       r.Command,
		Target:        r.Target,
		Model:         r.Model,
		SinglePrimary: r.SinglePrimary,
		AllowExposed:  r.AllowExposed,
		Verbatim:      r.Verbatim,
	}
	return File{
		Version:    fileVersion,
		Hosts:      r.Hosts,
		Witness:    r.Witnesses,
		VIP:        r.VIP,
		BackupTo:   r.BackupTo,
		S3Endpoint: r.S3Endpoint,
		Models:     map[string]Model{hastate.DefaultGroup: model},
	}
}

// text returns the content of a new FleetFile.
func (f File) text() []byte {
	const header = "# The deployment. After a change, run `hactl apply --dir DIR`.\n"
	return append([]byte(header), encodeYAML(f)...)
}

func encodeYAML(value any) []byte {
	var text bytes.Buffer
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	_ = encoder.Encode(value) // it fails only for a type that it cannot encode
	return text.Bytes()
}
