// SPDX-License-Identifier: Apache-2.0

// Package preset knows the dialects of model servers that nobody has changed: how
// each shows that it is alive, ready and at work, and how it is told to load, sleep and
// stop. One file has one preset: data and small functions, with the versions that it was
// written against and the traps that people have met.
//
// What a server shows is judged elsewhere (package tracker): a Probe is one answer, and
// one slow answer proves nothing.
package preset

import (
	"context"
	"errors"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ErrUnsupported is what a server cannot do, or show, in its dialect or with its settings. The text
// around it says which setting is missing.
var ErrUnsupported = errors.New("the model server does not support it")

// Server is one running model server, spoken to in its dialect. All methods may be called at the
// same time. Each ends soon after its context does, reads a bounded answer, and follows no
// redirect.
type Server interface {
	// Probe asks for liveness, readiness and the models in memory. It has no error: what
	// went wrong is in the Probe.
	Probe(ctx context.Context) Probe
	// Progress reads the counters that show whether the engine works. ErrUnsupported: it
	// shows none.
	Progress(ctx context.Context) (Progress, error)
	// Canary has the engine do one unit of work, such as one token.
	Canary(ctx context.Context) error
	// Load brings a model into memory; Unload takes it out.
	Load(ctx context.Context, model *pb.ModelRef) error
	Unload(ctx context.Context, model *pb.ModelRef) error
	// Sleep gives the accelerator's memory back; Wake makes the server READY again.
	Sleep(ctx context.Context) error
	Wake(ctx context.Context) error
	// Silence ends all work that the server has: after a success it does none of it any more, and
	// it is a standby that can be promoted. ErrUnsupported: it has to be killed.
	Silence(ctx context.Context) error
	// Close frees the connections. It is idempotent.
	Close() error
}

// Idler is a Server that shows no counters, and yet can say whether it has work.
type Idler interface {
	// Idle reports whether the server has nothing to do. It may ask it for something that makes no
	// work.
	Idle(ctx context.Context) (bool, error)
}

// OnDemandLoader is a Server that may load a model when a request names it.
type OnDemandLoader interface {
	// LoadsOnDemand reports whether the server does that, and has a model to load.
	LoadsOnDemand(ctx context.Context) bool
}

// Nudger is a Server whose engine may sleep without a sign of it, and would not survive a Canary
// then.
type Nudger interface {
	// Nudge is a canary that does such an engine no harm. It may take longer than Canary, and
	// succeeds while the engine sleeps: it does not prove that a server is READY.
	Nudge(ctx context.Context) error
}

// Nudge has a server do one unit of work, unless it may sleep and shows that it is alive in another
// way.
func Nudge(ctx context.Context, s Server) error {
	if n, ok := s.(Nudger); ok {
		return n.Nudge(ctx)
	}
	return s.Canary(ctx)
}

// Probe is what one probe of a server has shown.
type Probe struct {
	Reach Reach
	// State is what the answer says, if Reach is Answered: LOADING, LIVE (it runs and has no
	// model), WARM (it sleeps), READY, DRAINING or FAILED (it says so itself).
	State pb.InstanceState
	// Models are those in memory, with their digest if the server shows one.
	Models []*pb.ModelRef
	// Reason is the evidence, for people: "GET /health: 503 Loading model".
	Reason string
	// NeedsKey: the server asked for an API key, or for another one, where it should have said
	// more.
	NeedsKey bool
	// Warning is what an operator should know about a READY server, such as an auxiliary endpoint
	// that fails. It must not change from one Probe to the next.
	Warning string

	// hungUp is set if the server accepted the connection and closed it without a response.
	hungUp bool
}

// Reach is how far a probe came.
type Reach int

const (
	// Silent: no answer in time, or one that makes no sense.
	Silent Reach = iota
	// Refused: nothing listens on the port. The process may still finish its work.
	Refused
	// Answered: the server answered, whatever it said.
	Answered
)

// Progress are counters of the engine, not of the process that answers for it.
type Progress struct {
	// Steps grows with each unit of work, such as a decoding step. It begins anew when the engine
	// is restarted.
	Steps uint64
	// Reading changes whenever a part of a long prompt has been read, if Steps does not; 0: the
	// server does not show it.
	Reading uint64
	// Running counts the requests that the engine works on.
	Running uint32
	// Queued counts the requests that wait for it.
	Queued uint32
	// Turnover grows whenever a request has taken the place of another, however that one
	// ended; it may grow at other times, too. 0: the server does not show it. With it a new prompt
	// behind the same number of requests is noticed: without, it has to be taken for granted, and a
	// hang is found out later.
	Turnover uint64
	// InStep: the engine did not say what it has, as it does between two steps. It is in one, or
	// hangs; Running is at least 1 then, and a guess.
	InStep bool
	// Hidden: requests may be under way that are in neither count, for as long as a long prompt
	// takes.
	Hidden bool
	// Aside: another process shows the counters. That they can be read says nothing of the one that
	// answers requests.
	Aside bool
	// Completed grows when a request succeeds; 0 if the server does not show that. Steps may also
	// count work that fails.
	Completed uint64
	// Parked is how many of the Queued requests wait for something other than the engine, such as
	// more input from their client.
	Parked uint32
	// Engines has the counters of each engine, of which the other fields are the sums. It is nil
	// unless the server has several.
	Engines *evidence.Engines
}

// Config says where a server is.
type Config struct {
	// Target is its base URL, such as http://127.0.0.1:8000, or host:port for presets that speak
	// gRPC or nothing.
	Target string
	// Model that canaries ask for; empty: the first that the server shows. For Ollama, "*" means that
	// it swaps its models as requests name them.
	Model string
	// Metrics is the URL of the counters if they are not where the preset says.
	Metrics string
	// CAFile has the CA that signed the server's certificate: see TLS.
	CAFile string
	// ServerName is the name that the certificate must be valid for.
	ServerName string
	// KeyFile has the API key that the server asks for; empty: it asks for none.
	KeyFile string
	// CanaryPath is for preset http: the path of its canary request, on the host of Target.
	CanaryPath string
	// CanaryBody is the body of that request: see adapter.Canary.Body.
	CanaryBody string
	// Strict is for preset http, if its health URL is the only evidence. Any status but 200 then counts
	// like no response, except for the 503 of a server that is loading.
	Strict bool
	// Broken gets a token when the server ends a connection, as it does when it is killed. It may be nil.
	Broken chan struct{}
	// Timeout bounds calls whose context has no deadline; 0: 10 s.
	Timeout time.Duration
}
