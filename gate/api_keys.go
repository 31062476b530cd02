// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/internal/apikeys"
	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/gate/internal/inference"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/internal/base/retry"
)

// keyHeaders are where OpenAI, Anthropic and Azure OpenAI clients send their key.
var keyHeaders = []string{"Authorization", "X-Api-Key", "Api-Key"}

// APIKeys are the named keys of one gate's clients. The running gate reloads their file.
type APIKeys struct{ file *apikeys.File }

// OpenAPIKeys reads a file with one "NAME: KEY" per line. The error matches hastate.ErrInvalid.
func OpenAPIKeys(path string) (*APIKeys, error) {
	file, err := apikeys.Open(path)
	if err != nil {
		return nil, fmt.Errorf("%w: API keys: %w", hastate.ErrInvalid, err)
	}
	return &APIKeys{file}, nil
}

// Warnings lists the lines of the file that are ignored as notes, and the keys that are too short.
// k may be nil.
func (k *APIKeys) Warnings() []string {
	if k == nil {
		return nil
	}
	return k.file.Warnings()
}

func (k *APIKeys) problem() string {
	if k == nil {
		return ""
	}
	return k.file.Problem()
}

// reload reads the file each second until ctx ends. A change takes two reads. k may be nil.
func (k *APIKeys) reload(ctx context.Context, log *slog.Logger) {
	if k != nil {
		retry.Every(ctx, time.Second, func() {
			before := k.problem()
			k.file.Reload()
			if k.problem() != before && k.problem() != "" {
				log.Warn("check the API keys file", "problem", k.problem())
			}
		})
	}
}

// authenticate replaces a client's key with its name. Health checks, CORS preflights and a
// server's web page need no key, because load balancers and browsers send none.
func (s *checker) authenticate() *protocol.Failure {
	g := s.Gate
	x := s.x
	r := s.r
	if g.cfg.APIKeys == nil {
		return nil
	}
	for _, header := range keyHeaders {
		if words := strings.Fields(r.Header.Get(header)); len(words) > 0 && x.KeyName == "" {
			x.KeyName = s.keyName(words[len(words)-1])
		}
		r.Header.Del(header)
	}
	r.Header.Set(protocol.HeaderClient, x.KeyName) // for the client limits
	empty := r.ContentLength == 0 && r.Method != http.MethodPost && r.Header.Get("Upgrade") == ""
	if x.KeyName != "" ||
		empty &&
			(isPreflight(r) ||
				x.Info.HealthCheck ||
				inference.WebPage(r.Method, x.Info.ServerPath) && g.shared.Cluster.Kind(x.Group).WebPage) {
		return nil
	}
	return x.Unauthorized()
}

// keyName returns "" for a key that is unknown or was removed.
func (s *checker) keyName(key string) string {
	name := s.cfg.APIKeys.file.Name(key)
	if name != "" && s.cfg.KeyRemoved != nil && s.cfg.KeyRemoved(s.r.Context(), key) {
		return ""
	}
	return name
}

// policy returns nil if the keys of a name have no options. k may be nil.
func (k *APIKeys) policy(name string) *apikeys.Policy {
	if k == nil {
		return nil
	}
	return k.file.Policy(name)
}

// checkKeyGroups limits a request, and the list of models, to the groups of its key. A request that
// names no model goes to the first of them, unless the key may use the default.
func (s *checker) checkKeyGroups() *protocol.Failure {
	policy := s.cfg.APIKeys.policy(s.x.KeyName)
	x := s.x
	if policy == nil || x.Info.HealthCheck {
		return nil
	}
	x.byModel = slices.DeleteFunc(slices.Clone(x.byModel), func(r Route) bool { return !policy.Allows(r.Group) })
	switch {
	case policy.Allows(x.Group):
	case x.Info.ModelName == "" && (x.app == nil || x.app.alias == "") && len(x.byModel) > 0:
		x.setRoute(x.byModel[0], s.r)
	default:
		return x.Reject("key", &protocol.Failure{
			Status: http.StatusForbidden,
			Reason: "this API key may not use that model: see /v1/models",
		})
	}
	return nil
}

// admitKey applies the key's own limits, besides those of the route.
func (s *checker) admitKey() *protocol.Failure {
	policy := s.cfg.APIKeys.policy(s.x.KeyName)
	x := s.x
	if policy == nil || policy.Limits == nil || x.Info.Unrated || x.app != nil && x.app.support {
		return nil
	}
	var refusal *clientlimit.Refusal
	x.keyClient, refusal = policy.Limits.Admit(s.r, x.Began)
	if refusal == nil {
		return nil
	}
	if x.Client != nil {
		x.Client.Refund()
	}
	return x.Reject(refusal.Limit, &protocol.Failure{
		Status:     http.StatusTooManyRequests,
		Reason:     refusal.Reason,
		RetryAfter: refusal.RetryAfter,
	})
}
