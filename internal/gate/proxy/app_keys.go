// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/clientlimit"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// A request counts once, at its client's gate. An application gate has no keys, so it asks a member
// for a key's name, and finds the options of that name in its table. Its attempts then say which
// limits it has applied, and a member holds those attempts only to a ceiling.

// identifyKey is authenticate for an application gate. It leaves the refusal of a key to the
// members, except for an upload, which it would have to store first.
func (c *checker) identifyKey() *protocol.Failure {
	app := c.cfg.app
	if app == nil {
		return nil
	}
	options := app.table.Load().KeyOptions
	membersHaveKeys := options != nil
	if !membersHaveKeys {
		return nil
	}

	call := c.call
	keys := offeredKeys(c.r)
	limitsNeedName := len(options) > 0 || c.admission.countsRequests()
	if len(keys) > 0 && !limitsNeedName && !call.isUpload() {
		// Only logs and metrics need the name, so the request does not wait for the lookup.
		call.appKeyName = c.client.KeyNames.Name(c.r.Context(), call.Group, keys, 0)
		if call.appKeyName == "" {
			call.unnamedKeys = keys
		}
		return nil
	}
	checked := len(keys) == 0
	if len(keys) > 0 {
		name, answered, failure := c.client.KeyNames.AwaitName(c.r.Context(), call.Exchange, keys)
		if failure != nil {
			return failure
		}
		checked = answered
		call.appKeyName = name
		call.keyUnknown = call.appKeyName == ""
		call.keyPolicy = app.policies.Policy(call.appKeyName)
	}
	call.lacksKey = call.appKeyName == ""
	if call.lacksKey && checked && call.isUpload() {
		return call.Unauthorized()
	}
	return nil
}

// finishKeyName gives a request that has ended the name for which identifyKey has not waited.
func (g *Gate) finishKeyName(ctx context.Context, call *request) {
	const maxWait = 250 * time.Millisecond // only a key's first requests can outrun their lookup
	if call.unnamedKeys != nil {
		call.appKeyName = g.client.KeyNames.Name(ctx, call.Group, call.unnamedKeys, maxWait)
		call.lacksKey = call.appKeyName == ""
	}
}

// serveKeyName tells an application gate the name of its client's key.
func (g *Gate) serveKeyName(w http.ResponseWriter, r *http.Request) {
	keys := r.Header.Values(protocol.HeaderKeyName)
	if g.cfg.APIKeys == nil || len(keys) > maxOfferedKeys {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	name := g.keyName(r.Context(), keys)
	if name == "" && g.outdated(r.Context()) {
		w.WriteHeader(http.StatusServiceUnavailable) // another member may know the key
		return
	}
	_, _ = io.WriteString(w, name)
}

// countedLimits returns the values of protocol.HeaderCounted for an application gate's attempts.
func (call *request) countedLimits() (counted []string) {
	if call.keyClient != nil {
		counted = append(counted, protocol.CountedKey)
	}
	if call.Client != nil && call.route.Clients.countsRequests() && !call.keyUnknown {
		counted = append(counted, protocol.CountedClient)
	}
	return counted
}

// admitTo counts the request in the table of one kind of limits: protocol.CountedKey or
// CountedClient. r identifies its client.
func (call *request) admitTo(
	table *clientlimit.Table,
	kind string,
	r *http.Request,
	rated bool,
) (client *clientlimit.Client, _ *protocol.Failure) {
	countedByApp := call.app != nil && !call.app.support && slices.Contains(call.app.counted, kind)
	if countedByApp {
		table = table.Ceiling()
	}

	var refusal *clientlimit.Refusal
	if rated {
		client, refusal = table.Admit(r, call.Began)
	} else {
		client, refusal = table.AdmitUnrated(r)
	}

	switch {
	case refusal == nil:
		return client, nil
	case countedByApp:
		// The request was admitted, so its gate should wait or try another server.
		return nil, call.Reject(refusal.Limit, protocol.Unavailable(fmt.Sprintf(
			"application gates have sent node %s more than %d times this client's %q limit",
			call.Config.Node, clientlimit.CeilingFactor, refusal.Limit)))
	}
	return nil, call.rejectOverLimit(refusal)
}
