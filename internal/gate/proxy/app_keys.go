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

// lookUpKey is identify for an application gate. It leaves the refusal of a key to the members,
// except for an upload, which it would have to store first.
func (g *Gate) lookUpKey(call *request, r *http.Request) (clientKey, *protocol.Failure) {
	app := g.cfg.app
	keys := offeredKeys(r)
	limitsNeedName := len(app.table.Load().KeyOptions) > 0 || g.admission.countsRequests()
	if len(keys) > 0 && !limitsNeedName && !call.isUpload() {
		// Only logs and metrics need the name, so the request does not wait for the lookup.
		if name := g.client.KeyNames.Name(r.Context(), call.Group, keys, 0); name != "" {
			return clientKey{name: name}, nil
		}
		return clientKey{pending: keys}, nil
	}

	name := ""
	checked := true
	if len(keys) > 0 {
		var failure *protocol.Failure
		name, checked, failure = g.client.KeyNames.AwaitName(r.Context(), call.Exchange, keys)
		if failure != nil {
			return clientKey{}, failure
		}
	}
	key := clientKey{name: name, policy: app.policies.Policy(name), missing: name == ""}
	if key.missing && checked && call.isUpload() {
		return key, protocol.Unauthorized()
	}
	return key, nil
}

// finalKey returns the key of a request that has ended, with the name for which lookUpKey has not
// waited.
func (g *Gate) finalKey(ctx context.Context, call *request) clientKey {
	const maxWait = 250 * time.Millisecond // only a key's first requests can outrun their lookup
	if call.key.pending == nil {
		return call.key
	}
	name := g.client.KeyNames.Name(ctx, call.Group, call.key.pending, maxWait)
	return clientKey{name: name, missing: name == ""}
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
	if call.Client != nil && call.target.route.Clients.countsRequests() && !call.key.missing {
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
	countedByApp := call.head.app != nil && !call.target.support && slices.Contains(call.head.app.counted, kind)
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
