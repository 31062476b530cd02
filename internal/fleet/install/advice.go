// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"path/filepath"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/status/revision"
)

// advice has the parts of messages that tell the operator what to edit.
type advice struct {
	// settings is the file with the server's command and target.
	settings string
	// paths names the files that can have a path.
	paths string
	// command is what makes hanode start the server.
	command string
	// freePort is the remedy if another service has one of the node's ports.
	freePort string
	// useOllamaStore is how to point Ollama at /srv/ollama.
	useOllamaStore string
}

// adviceFor returns the advice for a host's directory. A fleet's host files are generated, so its
// operator edits the fleet file instead.
func adviceFor(hostDir string) advice {
	if fsutil.IsFile(filepath.Join(hostDir, revision.File)) {
		return advice{
			settings: provision.FleetFile,
			paths:    provision.FleetFile,
			command:  "the model's command",
			freePort: "stop it, or move it to another port",
			useOllamaStore: "add 'OLLAMA_MODELS: /srv/ollama' to the model's env in " + provision.FleetFile +
				", and apply again",
		}
	}
	return advice{
		settings:       provision.ConfigFile,
		paths:          provision.ConfigFile + " or " + config.EnvFile,
		command:        "the child section",
		freePort:       "stop it, or choose another port in " + provision.ConfigFile,
		useOllamaStore: "put OLLAMA_MODELS=/srv/ollama into " + config.EnvFile + ", and install again",
	}
}
