// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"cmp"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/jsonscan"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/stream"
)

// lookupPause is the time between two lookups for a request that waits for its group.
const lookupPause = 50 * time.Millisecond

// renameModel puts the name that the route's servers know in place of model, if that is an alias.
// model is names.model.
func (c *content) renameModel(model string) *protocol.Failure {
	call := c.call
	if model == "" {
		return nil
	}
	if call.Role == exchange.Relay {
		call.Alias = call.head.app.alias // this gate restores it in place of the application gate
	}
	served := call.target.route.ServedModel
	if call.Info.ModelName != "" {
		served = cmp.Or(c.serversOwnName(), served)
	}
	if served == "" || model == served {
		return nil
	}
	alias, failure := c.isAlias(model)
	if failure != nil || !alias {
		return failure
	}

	call.Alias = model
	call.Info.ModelName = served
	c.r.Header.Del("Accept-Encoding") // the response is rewritten
	if call.head.hasModelField() {
		return c.renameInBody(served)
	}
	if query := c.r.URL.Query(); query.Has("model") {
		query.Set("model", served)
		c.r.URL.RawQuery = query.Encode()
	}
	return nil
}

// serversOwnName returns the name that the route's servers have in place of the route's, or "". A
// fleet cannot give its name for a model to every kind of server. If such a server lists just one
// model, for which there is no route, that is the one.
func (c *content) serversOwnName() string {
	call := c.call
	assumed := cmp.Or(call.target.route.ServedModel, call.target.route.Model)
	isPublic := slices.ContainsFunc(c.cfg.Routes, func(route Route) bool { return route.Model == assumed })
	// A server may load the ID of a repository on demand, without listing it.
	isPlain := assumed != "" && !strings.ContainsAny(assumed, "*/")
	if !isPublic || !isPlain || !c.shared.Cluster.Kind(call.Group).NamesItsModel {
		return ""
	}

	// Once a server has listed the name, no request waits for another lookup.
	key := lookupKey{group: call.Group, model: assumed}
	if last, _ := c.lookups.get(key); last.listed {
		return ""
	}
	if listed, _ := c.serverLists(call, call.target.route, assumed); listed {
		return ""
	}
	last, _ := c.lookups.get(key)
	if _, routed := routeNaming(c.cfg.Routes, last.only); routed {
		return ""
	}
	return last.only
}

// renameInBody replaces the model in the request's body.
func (c *content) renameInBody(served string) *protocol.Failure {
	call := c.call
	if failure := c.readBody(nil); failure != nil {
		return failure
	}
	body, whole := call.Body.Whole(call.Length)
	if !whole {
		edits, err := c.fields.RenameEdits(served)
		if err != nil {
			return protocol.BadRequest(err)
		}
		call.editBody(edits)
		return nil
	}

	body = reqinfo.WithModel(call.head.contentType, body, served)
	if call.Info.ServerPath == ollamaShow {
		body = reqinfo.WithString(body, "name", served)
	}
	return c.replaceAndScan(body)
}

// isAlias reports whether a name is an alias on the request's route, which it is unless the route's
// servers list it.
func (c *content) isAlias(model string) (bool, *protocol.Failure) {
	call := c.call

	// In two cases the name is replaced even if the servers list it, so that a client cannot reach
	// another route's model: an application gate's alias has already selected this route, or the
	// name belongs to a route for another host or path.
	if call.head.app.aliasName() != "" || c.reservedElsewhere(&call.head, call.Group, model) {
		return true, nil
	}

	// Until a server has listed its models, wait as for a primary: a wrong guess would let the base
	// model answer for an adapter. A route with a fallback does not wait for a primary, so it
	// guesses.
	waitingSince := call.Began
	for {
		listed, sure := c.serverLists(call, call.target.route, model)
		if sure || call.Fallback != nil {
			return !listed, nil
		}
		if failure := call.Rerouted(); failure != nil {
			return false, failure
		}
		primary := c.shared.Cluster.Primary(call.Group)
		starting := primary.Starting || routing.AwaitsRestart(primary, c.shared.Limits.HoldTimeIsSet, c.r)
		if starting && time.Since(call.Began) < routing.MaxStartWait {
			waitingSince = time.Now() // the hold time does not run while a server starts
		}
		if time.Since(waitingSince) >= c.cfg.Limits.HoldTime {
			break
		}
		if err := retry.Sleep(c.r.Context(), lookupPause); err != nil {
			return false, protocol.Unavailable(err.Error())
		}
	}

	if primary := c.shared.Cluster.Primary(call.Group); primary.Node == "" {
		waited := max(c.cfg.Limits.HoldTime, time.Since(call.Began).Truncate(time.Second))
		return false, protocol.Unavailable("there is no " + call.ServerNoun() + "; " + primary.TimeoutReason(waited))
	}

	// There is a primary, but it has sent no list for the whole hold time. Cache the name as not
	// listed, so that the next request does not wait.
	c.lookups.set(lookupKey{group: call.Group, model: model}, lookupResult{listed: false})
	return true, nil
}

// restoreAlias makes a document name the model that the client asked for. Agents compare the two,
// and look up the context size and the prices by it.
func (call *request) restoreAlias(res *http.Response) {
	if call.Alias == "" || !isPlainDocument(res) {
		return
	}
	res.Header.Del("Content-Length")
	res.ContentLength = -1
	res.Body = newRenamedDocument(res.Body, call.quotedAlias())
}

// aliasStep returns the stream step that does for each event what restoreAlias does for a document.
func (call *request) aliasStep() stream.Step {
	alias := call.quotedAlias()
	return stream.Rewriting(func(data []byte) []byte {
		// The Responses and Messages APIs have the model in a nested object.
		for _, path := range []string{"model", "response.model", "message.model"} {
			model := jsonscan.View(data).Get(path)
			if model.Type == gjson.String && model.Index > 0 { // 0 is an unknown position
				end := model.Index + len(model.Raw)
				return slices.Concat(data[:model.Index], alias, data[end:])
			}
		}
		return data
	})
}

// quotedAlias returns the alias as a JSON string.
func (call *request) quotedAlias() []byte { return bytes.TrimSpace(jsonscan.Line(call.Alias)) }

// renamedDocument replaces the top-level model of a JSON document. It does not buffer the document,
// because a batch of embeddings can have hundreds of megabytes.
type renamedDocument struct {
	io.ReadCloser
	// name is the new value, as a JSON string.
	name    []byte
	scanner jsonscan.Scanner
	// held is what was read and not yet returned.
	held []byte
	// offset is where held starts in the document.
	offset int
	// err is the error that follows held.
	err error
	// done is set once the model was replaced, or the scanner has given up.
	done bool
}

func newRenamedDocument(source io.ReadCloser, name []byte) *renamedDocument {
	d := &renamedDocument{ReadCloser: source, name: name}
	d.scanner.OnField = d.replaceModel
	return d
}

// replaceModel is the scanner's callback. It replaces the first model that is a string and is still
// held.
func (d *renamedDocument) replaceModel(field jsonscan.Field) error {
	if d.done || string(field.Name) != `"model"` {
		return nil
	}
	start := field.Offset - d.offset
	stillHeld := start >= 0
	truncated := len(field.Value) >= jsonscan.MaxToken // the scanner keeps no more of a value
	isString := bytes.HasPrefix(field.Value, []byte(`"`))
	if stillHeld && isString && !truncated {
		d.held = slices.Replace(d.held, start, start+len(field.Value), d.name...)
		d.done = true
	}
	return nil
}

// Read implements io.Reader.
func (d *renamedDocument) Read(p []byte) (int, error) {
	// The scanner reports a field at its end, so this much is held back while it searches.
	const lookBack = 2 * jsonscan.MaxToken

	// Read and scan until there is something to return.
	for d.searching() && len(d.held) <= lookBack {
		n, err := d.ReadCloser.Read(p)
		d.held = append(d.held, p[:n]...)
		d.err = err
		if d.scanner.Scan(p[:n]) != nil {
			d.done = true // the document is nested too deeply, and passes unchanged
		}
	}

	// With nothing held, the search is over and the rest passes through.
	if len(d.held) == 0 {
		if d.err != nil {
			return 0, d.err
		}
		return d.ReadCloser.Read(p)
	}

	// Return the front of what is held, and keep the rest.
	ready := d.held
	if d.searching() {
		ready = ready[:len(ready)-lookBack]
	}
	n := copy(p, ready)
	left := copy(d.held, d.held[n:])
	d.held = d.held[:left]
	d.offset += n
	return n, nil
}

// searching reports whether the model may still follow.
func (d *renamedDocument) searching() bool { return !d.done && d.err == nil }
