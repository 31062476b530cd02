// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/kinds"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ErrBusy is a canary that a saturated server has turned away. It says nothing of the server's
// health.
var ErrBusy = errors.New("the model server is overloaded")

// ErrKey is a server that asks for an API key, or for another one. It says nothing of the server's
// health.
var ErrKey = errors.New("no access")

// Preset is the dialect of one kind of model server, in words. The texts are for people; an
// empty one says that the server cannot do it, and that the call returns ErrUnsupported.
type Preset struct {
	// Name chooses it, such as "vllm". About is one line on it.
	Name  string `json:"name"`
	About string `json:"about"`
	// Versions are the server's that it was written against, and Source is where that was read.
	Versions string `json:"versions"`
	Source   string `json:"source"`
	// Port is the server's usual one; 0: it has none.
	Port int `json:"port,omitempty"`

	// Probe says how the state is seen, Progress which counters are read, and so on for the
	// calls of Server.
	Probe    string `json:"look"`
	Progress string `json:"progress,omitempty"`
	Canary   string `json:"canary,omitempty"`
	Load     string `json:"load,omitempty"`
	Sleep    string `json:"sleep,omitempty"`
	Silence  string `json:"silence,omitempty"`

	// Settings are what the server must be started with for all of this.
	Settings []Setting `json:"settings,omitempty"`
	// Traps are what people have met.
	Traps []string `json:"traps,omitempty"`

	sleepsByItself bool
	// signs identify the server, beside the owners in its row of the server table.
	signs []sign
	open  func(Config) (Server, error)
}

// SleepsOnRequest reports whether the server can be told to sleep. Others sleep only by themselves.
func (p *Preset) SleepsOnRequest() bool { return p.Sleep != "" && !p.sleepsByItself }

// Setting is something that a server must be started with.
type Setting struct {
	// Flag is how it is turned on, such as "--metrics".
	Flag string `json:"flag"`
	// For is what does not work without it.
	For string `json:"for"`
}

// registered has the presets by name. Each adds itself while the package is initialized.
var registered = map[string]*Preset{}

func register(p *Preset) *Preset {
	registered[p.Name] = p
	return p
}

// Names are the names of all presets.
func Names() []string {
	var names []string
	for _, kind := range kinds.All() {
		names = append(names, kind.Name)
	}
	return names
}

// Find finds a preset by its name. The error matches hastate.ErrNotFound and names those that
// there are.
func Find(name string) (*Preset, error) {
	if p, ok := registered[name]; ok {
		return p, nil
	}
	return nil, fmt.Errorf("%w: preset %q: use one of %s", hastate.ErrNotFound, name, strings.Join(Names(), ", "))
}

// Open makes a Server of the named preset. It does no I/O but to read cfg.CAFile. The caller
// closes the server when no call to it runs any more. The error matches hastate.ErrNotFound or
// hastate.ErrInvalid.
func Open(name string, cfg Config) (Server, error) {
	p, err := Find(name)
	if err != nil {
		return nil, err
	}
	if cfg.Timeout < 0 {
		return nil, fmt.Errorf("%w: preset %s: timeout %v is negative", hastate.ErrInvalid, name, cfg.Timeout)
	}
	s, err := p.open(cfg)
	if err != nil {
		return nil, fmt.Errorf("preset %s: %w", name, err)
	}
	return s, nil
}

// lacks answers for what a dialect does not have: the type of a server embeds it and has methods
// of its own for the rest. Its value is what people call the server.
type lacks string

func (l lacks) no(format string, args ...any) error {
	return fmt.Errorf("%w: %s %s", ErrUnsupported, string(l), fmt.Sprintf(format, args...))
}

func (l lacks) Progress(context.Context) (Progress, error) {
	return Progress{}, l.no("exposes no engine progress counters")
}

func (l lacks) Canary(context.Context) error {
	return l.no("has no canary request that works for every model")
}

func (l lacks) Load(context.Context, *pb.ModelRef) error {
	return l.no("cannot load a model on request: specify the model at startup")
}

func (l lacks) Unload(context.Context, *pb.ModelRef) error {
	return l.no("cannot unload a model on request: stop the server instead")
}

func (l lacks) Sleep(context.Context) error {
	return l.no("cannot sleep: stop it, or unload its models if supported")
}

func (l lacks) Wake(context.Context) error { return l.no("does not support sleep or wake") }

func (l lacks) Silence(context.Context) error {
	return l.no("has no API to abort requests: restart it, with a demote hook or under 'hanode run -- CMD'")
}
