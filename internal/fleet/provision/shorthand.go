// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"bytes"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
)

// Settings are the flags that stand for a file with one model.
type Settings struct {
	Preset        string
	Command       []string
	Target        string
	Model         string
	SinglePrimary bool
	VIP           string
	BackupTo      string
	S3Endpoint    string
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
