// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/internal/apikeys"
	"github.com/hastate/hastate/gate/internal/inference"
)

const (
	// headerClient has the name of the client's key, for other gates and the model server.
	headerClient = "X-Ha-Client"
	// keysPoll is how often the key file is read. A change takes two reads.
	keysPoll = time.Second
	// anonymousShare is the inverse of the part of Limits.Held that requests without a key may fill.
	anonymousShare = 8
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

func (k *APIKeys) problem() string {
	if k == nil {
		return ""
	}
	return k.file.Problem()
}

func (g *Gate) reloadKeys(ctx context.Context) {
	if keys := g.cfg.APIKeys; keys != nil {
		every(ctx, keysPoll, func() {
			before := keys.problem()
			if keys.file.Reload(); keys.problem() != before && keys.problem() != "" {
				g.log.Warn("check the API keys file", "problem", keys.problem())
			}
		})
	}
}

// authenticate replaces a client's key with its name. Health checks, CORS preflights and a
// server's web page need no key, because load balancers and browsers send none.
func (s *screening) authenticate() *failure {
	g, x, r := s.Gate, s.x, s.r
	if x.trusted() {
		x.keyName = r.Header.Get(headerClient)
	}
	if x.trusted() || g.cfg.APIKeys == nil {
		return nil
	}
	for _, header := range keyHeaders {
		if words := strings.Fields(r.Header.Get(header)); len(words) > 0 && x.keyName == "" {
			x.keyName = g.cfg.APIKeys.file.Name(words[len(words)-1])
		}
		r.Header.Del(header)
	}
	r.Header.Set(headerClient, x.keyName) // for the client limits
	empty := r.ContentLength == 0 && r.Method != http.MethodPost && r.Header.Get("Upgrade") == ""
	if x.keyName != "" || empty && (isPreflight(r) || x.HealthCheck || inference.WebPage(r.Method, x.ServerPath) && g.cfg.kindOf(x.Group).WebPage) {
		return nil
	}
	return g.unauthorized(x)
}

func (g *Gate) unauthorized(x *exchange) *failure {
	return g.rejected(x, "key", &failure{status: http.StatusUnauthorized, reason: "the API key is missing or invalid"})
}

// heldLimit is how full the hold queue may be with a request in it.
func (g *Gate) heldLimit(x *exchange) int64 {
	if g.cfg.APIKeys != nil && x.keyName == "" {
		return int64(g.cfg.Limits.Held / anonymousShare)
	}
	return int64(g.cfg.Limits.Held)
}

// authorize adds the server's own key to a request.
func (b *localServer) authorize(h http.Header) {
	if b.Authorization == nil {
		return
	}
	if value := b.Authorization(); value != "" {
		h.Set("Authorization", value)
	}
}

// checkServerKey keeps a client without the server's key from the routes on which vLLM checks none.
// It asks the server, which may have several keys, on a route that is guarded.
func (g *Gate) checkServerKey(x *exchange, t target, req *http.Request) *failure {
	if !x.Protect || x.keyName != "" || !inference.Unguarded(req.Method, req.URL.Path) {
		return nil
	}
	switch status, _, err := g.sideChannel(t, req).do(req.Context(), renderTimeout, http.MethodGet, "/v1/models", nil); {
	case err != nil:
		return failureIf(true, "cannot check the API key: "+err.Error())
	case status == http.StatusUnauthorized:
		return g.unauthorized(x)
	}
	return nil
}
