// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/jsonscan"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/reqinfo"
	"github.com/hastate/hastate/internal/base/retry"
)

// lookupPause is the time between two lookups for a request that waits for its group.
const lookupPause = 50 * time.Millisecond

// renameModel puts Route.ServedModel in place of the model that a request names, if that is an
// alias.
func (s *checker) renameModel() *protocol.Failure {
	x := s.x
	r := s.r
	if x.route.ServedModel == "" || x.GRPC {
		return nil
	}
	model, f := s.findModel()
	if model == "" || model == x.route.ServedModel {
		return f
	}
	if alias, f := s.isAlias(model); !alias {
		return f
	}
	x.Alias = model
	x.Info.ModelName = x.route.ServedModel
	r.Header.Del("Accept-Encoding") // the response is rewritten
	if x.Body == nil {              // the name is in the URL
		if query := r.URL.Query(); query.Has("model") {
			query.Set("model", x.route.ServedModel)
			r.URL.RawQuery = query.Encode()
		}
		return nil
	}
	if f := s.readBody(nil); f != nil {
		return f
	}
	data, whole := x.Body.Whole(x.Length)
	if !whole {
		return s.notBuffered(x.Body, "a request for a model alias")
	}
	data = reqinfo.WithModel(r.Header.Get("Content-Type"), data, x.route.ServedModel)
	if x.Info.ServerPath == ollamaShow {
		data = reqinfo.WithString(data, "name", x.route.ServedModel)
	}
	return s.replaceAndScan(data)
}

// isAlias reports whether the route's servers do not list a name. If they have never said, the
// request waits as it would for a primary: a wrong guess would let the base model answer for an
// adapter.
func (s *checker) isAlias(model string) (bool, *protocol.Failure) {
	x := s.x
	if x.app != nil && x.app.alias != "" {
		return true, nil // the alias has selected the route, so the body must not name another route's model
	}
	if s.reserved(x, x.Group, model) {
		return true, nil
	}
	since := x.Began
	for {
		if listed, sure := s.serverLists(x.route, model); sure || x.Fallback != nil {
			return !listed, nil
		}
		if f := x.Rerouted(); f != nil {
			return false, f
		}
		if s.shared.Cluster.Primary(x.Group).Starting {
			since = time.Now()
		}
		if time.Since(since) >= s.cfg.Limits.HoldTime {
			break
		}
		if err := retry.Sleep(s.r.Context(), lookupPause); err != nil {
			return false, protocol.UnavailableIf(true, err.Error())
		}
	}
	if s.shared.Cluster.Primary(x.Group).Node == "" {
		return false, protocol.UnavailableIf(
			true,
			"there is no primary; timed out after waiting "+s.cfg.Limits.HoldTime.String(),
		)
	}
	s.lookups.set(lookupKey{x.Group, model}, false) // its server never responds with a list
	return true, nil
}

// restoreAlias makes a document name the model that the client asked for. Agents compare the two,
// and look up the context size and the prices by it.
func (x *request) restoreAlias(res *http.Response) {
	if x.Alias != "" &&
		res.StatusCode == http.StatusOK &&
		res.Header.Get("Content-Encoding") == "" &&
		exchange.IsJSON(res) {
		res.Header.Del("Content-Length")
		res.Body = newRenamedDocument(res.Body, bytes.TrimSpace(jsonscan.Line(x.Alias)))
		res.ContentLength = -1
	}
}

// withAlias returns a function that does the same for the data of an event.
func (x *request) withAlias() func(data []byte) []byte {
	name := bytes.TrimSpace(jsonscan.Line(x.Alias))
	return func(data []byte) []byte {
		for _, path := range []string{"model", "response.model", "message.model"} {
			if old := jsonscan.View(data).Get(path); old.Type == gjson.String && old.Index > 0 {
				return slices.Concat(data[:old.Index], name, data[old.Index+len(old.Raw):])
			}
		}
		return data
	}
}

// renamedDocument replaces the top-level model of a JSON document. It does not buffer the
// document, because a batch of embeddings can have hundreds of megabytes.
type renamedDocument struct {
	io.ReadCloser
	scanner jsonscan.Scanner
	// held is what was read and not yet returned. It starts at offset in the document, and err
	// follows it.
	held    []byte
	offset  int
	err     error
	renamed bool
}

func newRenamedDocument(src io.ReadCloser, name []byte) *renamedDocument {
	d := &renamedDocument{ReadCloser: src}
	d.scanner.OnField = func(f jsonscan.Field) error {
		at := f.Offset - d.offset
		if !d.renamed &&
			at >= 0 &&
			string(f.Name) == `"model"` &&
			len(f.Value) < jsonscan.MaxToken &&
			bytes.HasPrefix(f.Value, []byte(`"`)) {
			d.held = slices.Replace(d.held, at, at+len(f.Value), name...)
			d.renamed = true
		}
		return nil
	}
	return d
}

func (d *renamedDocument) Read(p []byte) (int, error) {
	const lookBack = 2 * jsonscan.MaxToken // the scanner reports a field at its end
	for !d.renamed && d.err == nil && len(d.held) <= lookBack {
		n, err := d.ReadCloser.Read(p)
		d.held = append(d.held, p[:n]...)
		d.err = err
		if d.scanner.Scan(p[:n]) != nil {
			d.renamed = true // it is nested too deeply, and passes unchanged
		}
	}
	ready := d.held
	switch {
	case len(ready) == 0 && d.err != nil:
		return 0, d.err
	case len(ready) == 0:
		return d.ReadCloser.Read(p)
	case !d.renamed && d.err == nil:
		ready = ready[:len(ready)-lookBack]
	}
	n := copy(p, ready)
	d.held = d.held[:copy(d.held, d.held[n:])]
	d.offset += n
	return n, nil
}
