// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// keyHeaders are where OpenAI, Anthropic and Azure OpenAI clients send their key.
var keyHeaders = []string{"Authorization", "X-Api-Key", "Api-Key"}

// keyIn returns the key in the value of one of the keyHeaders, without a scheme such as "Bearer".
func keyIn(value string) string {
	words := strings.Fields(value)
	if len(words) == 0 {
		return ""
	}
	return words[len(words)-1]
}

// maxOfferedKeys is the most that offeredKeys returns.
var maxOfferedKeys = len(keyHeaders) + 1

// offeredKeys returns the keys that a client has sent, in the order in which they are tried.
func offeredKeys(r *http.Request) (keys []string) {
	for _, name := range keyHeaders {
		if key := keyIn(r.Header.Get(name)); key != "" {
			keys = append(keys, key)
		}
	}
	if isUpgrade(r) {
		if key, _ := browserKey(r.Header); key != "" {
			keys = append(keys, key)
		}
	}
	return keys
}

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

// problem returns what an operator should fix about the file, or "". k may be nil.
func (k *APIKeys) problem() string {
	if k == nil {
		return ""
	}
	return k.file.Problem()
}

// options returns AppTable.KeyOptions. k may be nil.
func (k *APIKeys) options() map[string]string {
	if k == nil {
		return nil
	}
	return k.file.Options()
}

// reload reads the file each second until ctx ends, and logs each new problem. A change applies
// once two reads agree, so that a half-written file has no effect. "hanode install" waits for that
// long (keysTakeEffect). k may be nil.
func (k *APIKeys) reload(ctx context.Context, log *slog.Logger) {
	if k == nil {
		return
	}
	clock.EveryAligned(ctx, time.Second, func() {
		before := k.problem()
		k.file.Reload()
		if problem := k.problem(); problem != "" && problem != before {
			log.Warn("check the API keys file", "problem", problem)
		}
	})
}

// clientKey is who has sent a request. It is zero at a gate whose clients need no keys.
type clientKey struct {
	// name is empty without a valid key. At an application gate, it does not prove that the key is
	// still valid.
	name string
	// policy is nil unless the key has options.
	policy *apikeys.Policy
	// missing is set if the request is known to have no valid key.
	missing bool
	// pending has the client's keys if an application gate reads their name only when the request ends.
	pending []string
	// subprotocol is for a WebSocket's response if the server selects none. It may be empty.
	subprotocol string
}

// usable returns the routes to the groups that the key may use.
func (k *clientKey) usable(routes []Route) []Route {
	if !k.policy.Restricts() {
		return routes
	}
	return slices.DeleteFunc(slices.Clone(routes), func(route Route) bool { return !k.policy.Allows(route.Group) })
}

// identify returns a request's key. A member replaces it with its name: the server gets its own.
func (g *Gate) identify(call *request, r *http.Request) (clientKey, *protocol.Failure) {
	if !g.requiresKeys() {
		return clientKey{}, nil
	}
	takeBrowserKey(r)
	if g.shared.IsApp {
		return g.lookUpKey(call, r)
	}

	name := g.keyName(r.Context(), offeredKeys(r))
	key := clientKey{name: name, policy: g.cfg.APIKeys.file.Policy(name), missing: name == ""}
	for _, header := range keyHeaders {
		r.Header.Del(header)
	}
	if call.head.webSocket {
		key.subprotocol = removeBrowserKey(r.Header)
	}
	r.Header.Set(protocol.HeaderClient, name) // for the client limits

	// Refuse before anything is read or looked up for the request.
	if key.missing && g.needsKey(&call.head, &call.target) {
		return key, protocol.Unauthorized()
	}
	return key, nil
}

// keyName returns the name of the first key that is known and was not removed, or "".
func (g *Gate) keyName(ctx context.Context, keys []string) string {
	for _, key := range keys {
		name := g.cfg.APIKeys.file.Name(key)
		if name != "" && (g.cfg.KeyRemoved == nil || !g.cfg.KeyRemoved(ctx, key)) {
			return name
		}
	}
	return ""
}
