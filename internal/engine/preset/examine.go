// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Finding is what was seen of one ability of a running server.
type Finding struct {
	// What was looked at: "state", "models", "progress", "canary", "sleep", "silence", "resume".
	What string `json:"what"`
	// Result is FindingOK, FindingMissing, FindingKey or FindingFailed.
	Result string `json:"result"`
	// Text is the evidence, and what to do.
	Text string `json:"text"`
}

// The results of a Finding.
const (
	// FindingOK: it is there and works.
	FindingOK = "ok"
	// FindingMissing: the server does not have it, or not as it was started.
	FindingMissing = "missing"
	// FindingKey: nobody can say without the server's API key.
	FindingKey = "needs key"
	// FindingFailed: it should work and does not.
	FindingFailed = "failed"
)

// Examine tries a preset on a running server. It changes nothing there; the engine makes one
// token, if the server is ready.
func Examine(ctx context.Context, name string, cfg Config) ([]Finding, error) {
	s, err := Open(name, cfg)
	if err != nil {
		return nil, err
	}
	defer func() { _ = s.Close() }() // idle connections only
	probe := s.Probe(ctx)
	if probe.NeedsKey {
		return []Finding{{"state", FindingKey, probe.Reason}}, nil
	}
	if probe.Reach != Answered {
		return []Finding{{"state", FindingFailed, probe.Reason}}, nil
	}
	state := strings.ToLower(strings.TrimPrefix(probe.State.String(), "INSTANCE_STATE_"))
	findings := []Finding{{"state", FindingOK, fmt.Sprintf("%s (%s)", state, probe.Reason)}}
	if probe.State == pb.InstanceState_INSTANCE_STATE_FAILED {
		findings[0].Result = FindingFailed
	}
	findings = append(findings, models(probe))
	p, err := s.Progress(ctx)
	findings = append(findings,
		finding("progress", err, "%d steps, %d requests running, %d queued", p.Steps, p.Running, p.Queued))
	if probe.State == pb.InstanceState_INSTANCE_STATE_READY {
		begin := time.Now()
		err = Nudge(ctx, s)
		findings = append(findings,
			finding("canary", err, "responded after %v", time.Since(begin).Round(time.Millisecond)))
		if errors.Is(err, ErrKey) && len(probe.Models) == 0 {
			findings[1] = Finding{"models", FindingKey, "the server requires an API key to list its models"}
		}
	} else {
		findings = append(findings, Finding{"canary", FindingMissing, "not tried: the server is not ready"})
	}
	if a, ok := s.(able); ok {
		for _, ability := range a.abilities() {
			findings = append(findings, finding(ability.what, ability.try(ctx), "%s", ability.text))
		}
	}
	if probe.State == pb.InstanceState_INSTANCE_STATE_READY {
		findings = append(findings, continuation(ctx, name, s, probe)...)
	}
	return findings, nil
}

func models(probe Probe) Finding {
	var names []string
	digest := false
	for _, m := range probe.Models {
		name := m.GetName()
		if m.GetVersion() != "" {
			name += ":" + m.GetVersion()
		}
		if m.GetDigest() != "" {
			name = name + " (" + m.GetDigest() + ")"
			digest = true
		}
		names = append(names, name)
	}
	switch {
	case len(names) == 0:
		return Finding{"models", FindingMissing, "the server lists no models"}
	case !digest:
		return Finding{"models", FindingOK, strings.Join(names, ", ") + "; the server reports no digest"}
	}
	return Finding{"models", FindingOK, strings.Join(names, ", ")}
}

func finding(what string, err error, format string, args ...any) Finding {
	switch {
	case err == nil:
		return Finding{what, FindingOK, fmt.Sprintf(format, args...)}
	case errors.Is(err, ErrKey):
		return Finding{what, FindingKey, err.Error()}
	case errors.Is(err, ErrBusy):
		return Finding{what, FindingMissing, err.Error()}
	case errors.Is(err, ErrUnsupported):
		return Finding{what, FindingMissing, strings.TrimPrefix(err.Error(), ErrUnsupported.Error()+": ")}
	}
	return Finding{what, FindingFailed, err.Error()}
}

// able is a server of which can be seen whether it was started with what the rest needs.
type able interface{ abilities() []ability }

type ability struct {
	what string
	text string
	try  func(context.Context) error
}
