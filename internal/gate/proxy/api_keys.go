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
	"github.com/hastate/hastate/internal/gate/inference"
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

// authenticate replaces a client's key with its name, and refuses a request that lacks a valid one.
func (c *checker) authenticate() *protocol.Failure {
	if c.cfg.APIKeys == nil {
		return nil
	}
	call := c.call
	header := c.r.Header

	if call.search != nil {
		call.KeyName = call.search.keyName // its first turn has removed the key
	} else {
		call.KeyName = c.keyName(c.r.Context(), offeredKeys(c.r))
	}
	call.keyPolicy = c.cfg.APIKeys.file.Policy(call.KeyName)

	// Remove all keys: the server gets its own.
	for _, name := range keyHeaders {
		header.Del(name)
	}
	if isUpgrade(c.r) {
		call.removeBrowserKey(header)
	}
	header.Set(protocol.HeaderClient, call.KeyName) // for the client limits

	call.keyless = call.KeyName == ""
	return c.requireKey()
}

// requireKey refuses a keyless request that needs a key.
func (c *checker) requireKey() *protocol.Failure {
	if c.call.keyless && c.needsKey() {
		return c.call.Unauthorized()
	}
	return nil
}

// needsKey reports whether the request must have an API key. Health checks, CORS preflights and a
// server's web page need none, because load balancers and browsers send none. They must carry no
// input to a model, so they have no body, and rewrite removes their query.
func (c *checker) needsKey() bool {
	call := c.call
	r := c.r
	if call.Length != 0 || r.Method == http.MethodPost || isUpgrade(r) {
		return true
	}
	if isPreflight(r) || call.Info.HealthCheck {
		return false
	}

	// The paths of the web page are open only if this kind of server has such a page.
	isPagePath := inference.WebPage(r.Method, call.Info.ServerPath)
	loadsWebPage := isPagePath && c.shared.Cluster.Kind(call.Group).WebPage
	return !loadsWebPage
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

// checkKeyGroups limits a request, and the list of models, to the groups of its key.
func (c *checker) checkKeyGroups() *protocol.Failure {
	call := c.call
	policy := call.keyPolicy
	if policy == nil {
		return c.requireKey() // routing may have led to a server without a web page
	}
	if c.skipsKeyGroups() {
		call.keyless = !c.shared.IsApp // a member needs the query to find the same route
		return nil
	}

	// Remove the routes to other groups, so that the list of models leaves them out.
	forbidden := func(route Route) bool { return !policy.Allows(route.Group) }
	call.byModel = slices.DeleteFunc(slices.Clone(call.byModel), forbidden)
	c.defaultToKeyGroup()
	if policy.Allows(call.Group) {
		return nil
	}
	return call.keyForbidden()
}

// keyForbidden refuses a request for a model that its key may not use.
func (call *request) keyForbidden() *protocol.Failure {
	return call.Reject("key", &protocol.Failure{
		Status: http.StatusForbidden,
		Reason: "this API key may not use that model: see /v1/models",
	})
}

// skipsKeyGroups reports whether a request is a health check of a group that its key may not use.
// Without input, it passes as it would without a key.
func (c *checker) skipsKeyGroups() bool {
	call := c.call
	grpcCheck := call.GRPC && call.Info.ServerPath != "/ping" // the other paths for POST are gRPC methods
	hasInput := isUpgrade(c.r) || (call.Length != 0 && !grpcCheck)
	return call.Info.HealthCheck && !hasInput && !call.keyPolicy.Allows(call.Group)
}

// defaultToKeyGroup sends a request that names no model to the first group that its key may use,
// if it may not use the default one.
func (c *checker) defaultToKeyGroup() {
	call := c.call
	namesModel := call.Info.ModelName != "" || call.hasAppAlias()
	if namesModel || call.keyPolicy.Allows(call.Group) {
		return
	}
	usable := func(route Route) bool { return call.keyPolicy.Allows(route.Group) && call.mayDefaultTo(route) }
	if i := slices.IndexFunc(call.byModel, usable); i >= 0 {
		call.setRoute(call.byModel[i], c.r)
	}
}

// admitKey applies the key's own limits, besides those of the route.
func (c *checker) admitKey() *protocol.Failure {
	call := c.call
	policy := call.keyPolicy
	if policy == nil || policy.Limits == nil {
		return nil
	}
	if call.Info.Unrated || call.isSupport() {
		return nil // health checks, model lists and support requests do not use up a key's limits
	}

	if call.keyClient != nil {
		return nil // it was admitted as an upload, or before it started over
	}

	const rated = true
	var failure *protocol.Failure
	call.keyClient, failure = call.admitTo(policy.Limits, protocol.CountedKey, c.r, rated)
	if failure == nil {
		return nil
	}

	// The route's limits have admitted the request, and a refused one must not use up their rate.
	if call.Client != nil {
		call.Client.Refund()
	}
	return failure
}
