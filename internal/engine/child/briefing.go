// SPDX-License-Identifier: Apache-2.0

package child

import (
	"encoding/json"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/prometheus/procfs"

	"github.com/hastate/hastate/internal/state/serverenv"
)

// briefingVariable brings the Briefing to the keeper. With this prefix, no release takes it for a
// change of the server's environment.
const briefingVariable = "HANODE_BRIEFING"

// Briefing is what a node tells a server of kind grpc.
type Briefing struct {
	// Variables are added to the server's environment, also in a container.
	Variables map[string]string
	// Mount is a directory that a container gets at the same path, or "".
	Mount string
}

// briefingEnviron returns the keeper's variable for the next life, if there is a Briefing.
func (c *Child) briefingEnviron() []string {
	b := c.cfg.Briefing
	if len(b.Variables) == 0 {
		return nil
	}
	if TakesModel(c.cfg.Command) {
		b.Variables = maps.Clone(b.Variables)
		b.Variables[serverenv.Model] = c.model.GetName() + ":" + c.model.GetVersion()
	}
	text, _ := json.Marshal(b) //nolint:errchkjson // it has only strings
	return []string{briefingVariable + "=" + string(text)}
}

// briefingChanged reports whether a running keeper was given another Briefing than a new one would
// be. A server that was started without one does not use it.
func (c *Child) briefingChanged(keeper int) bool {
	p, err := procfs.NewProc(keeper)
	if err != nil {
		return false
	}
	before, _ := p.Environ() // it may be exiting
	i := slices.IndexFunc(before, func(v string) bool { return strings.HasPrefix(v, briefingVariable+"=") })
	return i >= 0 && !slices.Contains(c.briefingEnviron(), before[i])
}

// takeBriefing moves the Briefing into the keeper's own environment, which the server inherits. It
// returns the options with which a container gets the same.
func takeBriefing() (containerOptions []string, err error) {
	text := os.Getenv(briefingVariable)
	if text == "" {
		return nil, nil
	}
	var b Briefing
	if err := json.Unmarshal([]byte(text), &b); err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(b.Variables)) {
		if err := os.Setenv(name, b.Variables[name]); err != nil {
			return nil, err
		}
		containerOptions = append(containerOptions, "--env="+name)
	}
	if b.Mount != "" {
		containerOptions = append(containerOptions, "--volume="+b.Mount+":"+b.Mount+":ro,z")
	}
	return containerOptions, os.Unsetenv(briefingVariable)
}
