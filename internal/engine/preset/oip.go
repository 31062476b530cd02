// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// oipPreset is for servers of the Open Inference Protocol (KServe V2): over HTTP if the target is a
// URL, over gRPC if it is host:port.
//
// Written against the protocol's description and dataplane.proto, as Triton and MLServer have them.
//
// Its traps:
//   - Loading and the list of models are an extension that not every server has.
//   - The protocol knows no request that all models understand. The canary sends zeros in the shape
//     that the model asks for; one that rejects them, as a stateful model does, has no canary.
//   - The protocol has no counters and no call that ends work.
var oipPreset = register(&Preset{
	Name:     "oip",
	About:    "any server of the Open Inference Protocol, over HTTP or gRPC",
	Versions: "protocol V2",
	Source:   "the protocol specification",
	Probe:    "health/live, health/ready and, if the server has it, the index of its repository",
	Canary: "an inference of zeros, in the shape that the model's metadata specifies; " +
		"one token from POST /v2/models/{model}/generate if the model streams its response",
	Load: "load and unload of the repository extension",
	Traps: []string{
		"Loading and the list of models are an extension that not every server has.",
		zerosTrap,
	},
	signs: []sign{{"/v2", hasFields("name", "version")}},
	open: func(cfg Config) (Server, error) {
		if strings.Contains(cfg.Target, "://") {
			c, err := newClient(cfg)
			return newOIP("the server", "oip", c), err
		}
		c, err := newGRPC(cfg)
		return &oip{lacks: "the server", wire: &oipGRPC{lacks: "the server", grpcClient: c}, model: cfg.Model}, err
	},
})

// zerosTrap applies to every preset of this protocol.
const zerosTrap = "A model that rejects zeros (4xx) runs without canaries. " +
	"One that answers them with a server error counts as broken: " +
	"check with 'hactl preset test', and turn canaries off with --instance-canary-interval=-1s if it is not."

// oip is a server of the protocol, whatever carries it.
type oip struct {
	lacks
	wire
	record
	model string
	// listing is the cached index of the repository; nil if there is none.
	listing atomic.Pointer[repositoryIndex]
}

// wire carries the calls of the protocol.
type wire interface {
	// bound gives a context without a deadline one.
	bound(ctx context.Context) (context.Context, context.CancelFunc)
	// alive returns what is seen of a server that is not live, nil for one that is.
	alive(ctx context.Context) *Probe
	// ready asks for one model, or for the server if its name is empty. The text is the evidence.
	ready(ctx context.Context, model string) (bool, string, error)
	// index lists the repository. An error that matches ErrUnsupported: there is no such extension.
	index(ctx context.Context) ([]entry, error)
	// inputs are the tensors that a model wants.
	inputs(ctx context.Context, model string) ([]tensor, error)
	// infer runs a model on zeros.
	infer(ctx context.Context, model string, inputs []tensor) error
	// shift loads or unloads a model.
	shift(ctx context.Context, action, model string) error
	Close() error
}

// entry is a version of a model in the repository.
type entry struct {
	Name    string
	Version string
	State   string
	Reason  string
}

// newOIP speaks the protocol over HTTP. name is what people call the server, preset the one that it
// is to fit. It takes a nil client, for callers that have an error then.
func newOIP(name lacks, preset string, c *client) *oip {
	s := &oip{lacks: name, wire: &oipHTTP{lacks: name, client: c, preset: preset}}
	if c != nil {
		s.model = c.cfg.Model
	}
	return s
}

func (s *oip) Probe(ctx context.Context) Probe {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	if l := s.alive(ctx); l != nil {
		if l.Reach == Refused {
			s.invalidateIndex()
		}
		return s.settle(*l)
	}
	ready, evidence, err := s.ready(ctx, s.model)
	if err != nil {
		return s.settle(lost(err))
	}
	index := s.cachedIndex(ctx, ready)
	// An index that could not be refreshed must not hide a model that has become ready since.
	listed := index.listed && (index.err == nil || s.firstReady(index.entries) != "")
	l := s.judge(ready, evidence, index.entries, listed).noting(
		wrongModel(s.model, index.entries, func(e entry) string { return e.Name }),
	)
	if index.err != nil && !errors.Is(index.err, ErrUnsupported) {
		l.Warning = short("cannot list its models: " + strings.TrimSuffix(hastate.Reason(index.err), asksForKey))
		if ready && !listed && s.model != "" {
			l.Models = []*pb.ModelRef{{Name: s.model}}
		}
	}
	if listed && l.State == pb.InstanceState_INSTANCE_STATE_LOADING {
		return l // its list says so, and may be believed
	}
	return s.settle(l)
}

// judge makes a state of what a server says of the configured model, or of all if there is none.
// listed says that the server has a list of models.
func (s *oip) judge(ready bool, evidence string, entries []entry, listed bool) Probe {
	var (
		found                      []*pb.ModelRef
		loading, failed, unloading string
	)
	for _, e := range entries {
		if s.model != "" && e.Name != s.model {
			continue
		}
		name := e.Name
		if e.Version != "" {
			name += " version " + e.Version
		}
		switch {
		case e.State == "READY":
			found = append(found, &pb.ModelRef{Name: e.Name, Version: e.Version})
		case e.State == "LOADING", e.State == "UNKNOWN":
			loading = name + " is loading"
		case e.State == "UNLOADING":
			unloading = name + " is being unloaded"
		case e.Reason != "" && e.Reason != "unloaded":
			failed = fmt.Sprintf("%s: %s", name, e.Reason)
		}
	}
	switch {
	case ready && (!listed || len(found) > 0):
		return seen(pb.InstanceState_INSTANCE_STATE_READY, found, "%s", evidence)
	case loading != "":
		return seen(pb.InstanceState_INSTANCE_STATE_LOADING, found, "%s; %s", evidence, loading)
	case failed != "" && len(found) > 0 && s.served.Load() != nil:
		// It goes on with the others. One that begins like that is no match for a standby that has
		// all.
		return seen(pb.InstanceState_INSTANCE_STATE_READY, found, "%s; %s", evidence, failed)
	case failed != "":
		return seen(pb.InstanceState_INSTANCE_STATE_FAILED, found, "%s; %s", evidence, failed)
	case unloading != "" && len(found) > 0: // it is not ready until the last request of that one has ended
		return seen(pb.InstanceState_INSTANCE_STATE_READY, found, "%s; %s", evidence, unloading)
	case ready || listed && len(found) == 0:
		return seen(pb.InstanceState_INSTANCE_STATE_LIVE, nil, "%s; no model is loaded", evidence)
	}
	// All models are there, and it says that it is not ready: one has broken since it was loaded,
	// or it has no list to tell.
	if listed {
		return seen(pb.InstanceState_INSTANCE_STATE_FAILED, found, "%s, though its models are loaded", evidence)
	}
	return seen(pb.InstanceState_INSTANCE_STATE_LOADING, nil, "%s", evidence)
}

// Canary runs the configured model, or the first that is ready.
func (s *oip) Canary(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	model := s.model
	if model == "" {
		ready, _, err := s.ready(ctx, "")
		if err != nil {
			return err
		}
		index := s.cachedIndex(ctx, ready)
		if model = s.firstReady(index.entries); model == "" && index.err != nil {
			return s.no("does not list its models: name one with --instance-model")
		}
	}
	if model == "" {
		return fmt.Errorf("%w: %s has no ready model: load one, or name one with --instance-model",
			hastate.ErrPrecondition, string(s.lacks))
	}
	inputs, err := s.inputs(ctx, model)
	if err != nil {
		return err
	}
	if len(inputs) == 0 {
		return s.no("does not report the inputs of %s: describe its inputs in its configuration", model)
	}
	return s.infer(ctx, model, inputs)
}

func (s *oip) Load(ctx context.Context, model *pb.ModelRef) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	defer s.invalidateIndex()
	if err := s.shift(ctx, "load", model.GetName()); err != nil {
		return err
	}
	return until(
		ctx,
		fmt.Sprintf("%s to load %s", string(s.lacks), model.GetName()),
		func(ctx context.Context) (bool, error) {
			ready, _, err := s.ready(ctx, model.GetName())
			if err != nil || !ready {
				return false, err
			}
			return true, s.hasVersion(ctx, model)
		},
	)
}

// hasVersion checks a version that is a number, as servers count them: which ones are loaded is up
// to the server's configuration, not to the call.
func (s *oip) hasVersion(ctx context.Context, model *pb.ModelRef) error {
	if _, err := strconv.Atoi(model.GetVersion()); err != nil {
		return nil
	}
	entries, err := s.index(ctx)
	if err != nil {
		return err
	}
	var versions []string
	for _, e := range entries {
		if e.Name == model.GetName() && e.State == "READY" {
			if e.Version == model.GetVersion() || e.Version == "" {
				return nil
			}
			versions = append(versions, e.Version)
		}
	}
	return fmt.Errorf("%w: %s serves version %s of %s, not %s: see version_policy in the model's configuration",
		hastate.ErrPrecondition, string(s.lacks), strings.Join(versions, ", "), model.GetName(), model.GetVersion())
}

func (s *oip) Unload(ctx context.Context, model *pb.ModelRef) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	defer s.invalidateIndex()
	if err := s.shift(ctx, "unload", model.GetName()); err != nil {
		return err
	}
	return until(
		ctx,
		fmt.Sprintf("%s to unload %s", string(s.lacks), model.GetName()),
		func(ctx context.Context) (bool, error) {
			entries, err := s.index(ctx)
			for _, e := range entries {
				if e.Name == model.GetName() && (e.State == "READY" || e.State == "UNLOADING") {
					return false, err
				}
			}
			return err == nil, err
		},
	)
}
