// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/kinds"
)

// sign is a request whose response identifies a kind of server.
type sign struct {
	path    string
	matches func(a *answer) bool
}

// hasFields matches a JSON object with these fields.
func hasFields(fields ...string) func(*answer) bool {
	return func(a *answer) bool {
		var object map[string]any
		return a.ok() && a.read(&object) == nil && !slices.ContainsFunc(fields, func(f string) bool {
			_, ok := object[f]
			return !ok
		})
	}
}

// oipServerNamed matches the server metadata of the Open Inference Protocol.
func oipServerNamed(name string) func(*answer) bool {
	return func(a *answer) bool {
		var server struct{ Name string }
		return hasFields("name", "version")(a) && a.read(&server) == nil && server.Name == name
	}
}

func signsOf(kind kinds.Kind) []sign {
	signs := registered[kind.Name].signs
	if len(kind.Owners) == 0 {
		return signs
	}
	return append(slices.Clip(signs), sign{"/v1/models", func(a *answer) bool {
		cards, err := readCards(a)
		return err == nil && len(cards) > 0 && slices.Contains(kind.Owners, cards[0].OwnedBy)
	}})
}

// recognise returns the first preset with a matching sign. It returns no name and no error if none
// matches; evidence is then set if the server asked for a key, and so may be of any kind.
func (c *client) recognise(ctx context.Context) (name, evidence string, err error) {
	ctx, cancel := c.bound(ctx)
	defer cancel()
	responses := map[string]*answer{}
	for _, kind := range kinds.All() {
		for _, s := range signsOf(kind) {
			a := responses[s.path]
			if a == nil {
				if a, err = c.get(ctx, s.path); err != nil {
					return "", "", err
				}
				responses[s.path] = a
			}
			if s.matches(a) {
				return kind.Name, a.asked, nil
			}
			if a.locked() && evidence == "" {
				evidence = a.String()
			}
		}
	}
	return "", evidence, nil
}

// Recognise says which preset fits a running server, and the evidence for people. Servers that are
// still loading may be taken for a plain one. An error that matches ErrKey says that the server
// does not show without a key what it is; another one, that nothing answered.
func Recognise(ctx context.Context, cfg Config) (name, evidence string, err error) {
	if _, err := url.ParseRequestURI(cfg.Target); err != nil || !strings.Contains(cfg.Target, "://") {
		return recognisePort(ctx, cfg)
	}
	c, err := newClient(cfg)
	if err != nil {
		return "", "", err
	}
	defer func() { _ = c.Close() }() // idle connections only
	name, evidence, err = c.recognise(ctx)
	if err == nil && name == "" && evidence != "" {
		return "", "", fmt.Errorf("%w: %s", ErrKey, evidence)
	}
	if err == nil && name == "" {
		return "http", "the server speaks HTTP but matches no other preset", nil
	}
	return name, evidence, err
}

// recognisePort tells a gRPC server with a health service from a mere port.
func recognisePort(ctx context.Context, cfg Config) (name, evidence string, err error) {
	ctx, cancel := bound(ctx, cfg.Timeout)
	defer cancel()
	for _, candidate := range []string{"grpc-health", "oip"} {
		s, err := Open(candidate, cfg)
		if err != nil {
			return "", "", err
		}
		short, stop := half(ctx) // a server that is no such one may not answer
		probe := s.Probe(short)
		stop()
		_ = s.Close() // no call runs any more
		switch probe.Reach {
		case Answered:
			return candidate, probe.Reason, nil
		case Refused:
			return "", "", fmt.Errorf("%w: %s", hastate.ErrPrecondition, probe.Reason)
		case Silent:
			if probe.NeedsKey {
				return "", "", fmt.Errorf("%w: %s", ErrKey, probe.Reason)
			}
		}
	}
	s, err := Open("tcp", cfg)
	if err != nil {
		return "", "", err
	}
	defer func() { _ = s.Close() }() // it holds nothing
	if probe := s.Probe(ctx); probe.Reach != Answered {
		return "", "", errors.New(probe.Reason)
	}
	return "tcp", "the server accepts connections; if it speaks HTTP, specify its URL with http://", nil
}
