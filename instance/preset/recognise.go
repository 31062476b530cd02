// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/hastate/hastate"
)

// sign is a question whose answer tells servers apart.
type sign struct {
	path string
	// means is the preset that the answer belongs to; empty: it tells nothing.
	means func(a *answer) string
}

// signs are asked in this order: what is peculiar to one server comes before what several have.
var signs = []sign{
	{"/", func(a *answer) string {
		switch {
		case strings.HasPrefix(a.header.Get("Server"), "llama.cpp"):
			return "llamacpp"
		case a.ok() && strings.Contains(string(a.body), "Ollama is running"):
			return "ollama"
		}
		return ""
	}},
	{"/v1/models", func(a *answer) string {
		cards, err := readCards(a)
		if err != nil || len(cards) == 0 {
			return ""
		}
		return owners[cards[0].OwnedBy]
	}},
	{"/info", func(a *answer) string { return ifHas(a, "tgi", "model_id", "max_concurrent_requests") }},
	{"/model_info", func(a *answer) string { return ifHas(a, "sglang", "model_path", "is_generation") }},
	{"/get_model_info", func(a *answer) string { return ifHas(a, "sglang", "model_path", "is_generation") }},
	{"/v2", func(a *answer) string {
		var server struct{ Name string }
		if ifHas(a, "oip", "name", "version") == "" || a.read(&server) != nil {
			return ""
		}
		if server.Name == "triton" || server.Name == "mlserver" {
			return server.Name
		}
		return "oip"
	}},
	{"/ping", func(a *answer) string {
		var ping struct{ Status string }
		if a.read(&ping) == nil && strings.HasSuffix(strings.ToLower(ping.Status), "healthy") {
			return "torchserve"
		}
		return ""
	}},
	{"/-/healthz", func(a *answer) string {
		if text := strings.TrimSpace(string(a.body)); text == "success" || strings.Contains(text, "node is being drained") {
			return "rayserve"
		}
		return ""
	}},
	{"/v1/models", func(a *answer) string {
		if _, err := readCards(a); err != nil {
			return ""
		}
		return "openai"
	}},
}

// owners are what servers of the OpenAI API give as the owner of a model.
var owners = map[string]string{"vllm": "vllm", "sglang": "sglang", "llamacpp": "llamacpp", "library": "ollama"}

// ifHas returns name if the answer is an object with these fields.
func ifHas(a *answer, name string, fields ...string) string {
	var object map[string]any
	if !a.ok() || a.read(&object) != nil {
		return ""
	}
	for _, f := range fields {
		if _, ok := object[f]; !ok {
			return ""
		}
	}
	return name
}

// recognise asks what tells servers apart. Without an error and a name it is a server that no preset is for, or, if there is
// evidence, one that may be any: it asks for a key.
func (c *client) recognise(ctx context.Context) (name, evidence string, err error) {
	ctx, cancel := c.bound(ctx)
	defer cancel()
	for _, s := range signs {
		a, err := c.get(ctx, s.path)
		if err != nil {
			return "", "", err
		}
		if name := s.means(a); name != "" {
			return name, a.asked, nil
		}
		if a.locked() && evidence == "" {
			evidence = a.String()
		}
	}
	return "", evidence, nil
}

// Recognise says which preset fits a running server, and the evidence for people. Servers that are still
// loading may be taken for a plain one. An error that matches ErrKey says that the server does not show without a key
// what it is; another one, that nothing answered.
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
		look := s.Look(short)
		stop()
		_ = s.Close() // no call runs any more
		switch look.Reach {
		case Answered:
			return candidate, look.Reason, nil
		case Refused:
			return "", "", fmt.Errorf("%w: %s", hastate.ErrPrecondition, look.Reason)
		case Silent:
			if look.NeedsKey {
				return "", "", fmt.Errorf("%w: %s", ErrKey, look.Reason)
			}
		}
	}
	s, err := Open("tcp", cfg)
	if err != nil {
		return "", "", err
	}
	defer func() { _ = s.Close() }() // it holds nothing
	if look := s.Look(ctx); look.Reach != Answered {
		return "", "", errors.New(look.Reason)
	}
	return "tcp", "the server accepts connections; if it speaks HTTP, specify its URL with http://", nil
}
