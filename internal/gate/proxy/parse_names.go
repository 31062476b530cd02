// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"errors"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

const (
	// modelPath precedes a model's name in a request for its description.
	modelPath = "/v1/models/"
	// ollamaShow is Ollama's form of that request. The Ollama CLI puts the model in the field
	// "name".
	ollamaShow  = "/api/show"
	encodedForm = "application/x-www-form-urlencoded"
)

// names are the models that a request names: the second result of Parse. This file has every place
// where the gate looks for one before it forwards a request.
type names struct {
	// model is the name in the place that a known API has for it. It must have a route, and may be
	// an alias.
	model string
	// hint is a name in any other place, if a route has it. Any other is left to the server, which
	// may have more models than the routes know, or mean something else by the field. The gate never
	// replaces a hint.
	hint string
	// late is set if a hint may still follow, after more of the body than the gate can store. It is
	// the request's failure if that hint leads elsewhere.
	late *protocol.Failure
	// others are the further names that some server could take from the request. They are collected
	// only for a key that is limited to some models.
	others []string
	// adapters are the names in adapter fields, for such a key.
	adapters []string
}

// parseNames finds the request's names. It reads no more of the body than its route or its key
// depends on. limited is set if the key is limited to some models.
func (c *content) parseNames(h *head, limited bool) (names, *protocol.Failure) {
	if _, unknown := c.unknownBase(h); unknown {
		return names{}, nil
	}
	selects := len(h.routes) > 0 && !c.pathDecides(h)
	if h.grpc {
		return c.namesInMessage(h, selects && h.hasChoice(), limited), nil
	}

	// The path of another API comes first. A request for a model's description is strict about the name.
	var found names
	path := h.info.ServerPath
	inPath := hintInPath(path)
	describes := path == modelPath+inPath && h.method != http.MethodPost
	if selects && !describes {
		found.hint = h.routed(inPath)
	}

	// Then comes the API's own place.
	var failure *protocol.Failure
	switch {
	case found.hint != "" || (!selects && h.route.ServedModel == ""):
	case describes:
		found.model = inPath
	default:
		found.model, failure = c.modelInAPI(h)
	}
	if failure != nil {
		return names{}, failure
	}

	// If it has none, or the client has left it empty, look for a hint.
	if selects && found.model == "" && found.hint == "" {
		found.hint = h.routed(hintIn(c.r.URL.RawQuery))
		if found.hint == "" && c.call.Body == nil && h.hasChoice() {
			found.hint, found.late, failure = c.hintInBody(h)
		}
	}
	if failure != nil || !limited {
		return found, failure
	}

	found.others, failure = c.otherNames(h, found.model)
	if failure != nil {
		return names{}, failure
	}
	found.adapters = c.adapterNames(h)
	return found, nil
}

// routed returns a name if one of the request's routes has it, and otherwise "".
func (a *address) routed(name string) string {
	if _, found := routeNaming(a.routes, name); !found {
		return ""
	}
	return name
}

// namesInMessage is parseNames for gRPC, which has its name in the first message.
func (c *content) namesInMessage(h *head, selects, limited bool) (found names) {
	if !selects && !limited {
		return names{}
	}
	name := c.nameInMessage(h.info.ServerPath)
	if selects {
		found.hint = h.routed(name)
	}
	if limited {
		found.others = []string{name}
	}
	return found
}

// modelInAPI returns the model that a request of a known API names in its query or its body, or "".
func (c *content) modelInAPI(h *head) (string, *protocol.Failure) {
	if h.info.ServerPath == "/v1/realtime" && c.r.URL.Query().Has("model") {
		model, err := reqinfo.OneModel(c.r.URL.Query()["model"])
		if err != nil {
			return "", protocol.BadRequest(err)
		}
		return model, nil
	}
	if !h.hasModelField() {
		return "", nil
	}
	return c.readModel()
}

// hasModelField reports whether the request's API has a model in its body. File uploads and
// administrative requests do not.
func (h *head) hasModelField() bool {
	path := h.info.ServerPath
	if h.method != http.MethodPost || !h.hasBody || hasNoModelField(path) || strings.HasPrefix(path, modelPath) {
		return false
	}

	// Known inference requests name a model whatever their content type, which may be a form. Other
	// API requests do so only in JSON.
	if h.info.Repeatable || h.info.Dialect == dialect.Responses || strings.HasPrefix(path, "/v1/images/") {
		return true
	}
	isJSON := strings.HasPrefix(h.contentType, "application/json")
	return isJSON && !h.claim.listed && (strings.HasPrefix(path, "/v1/") || path == "/invocations")
}

// hasNoModelField reports whether a path belongs to Text Embeddings Inference's own API.
func hasNoModelField(path string) bool {
	return path == "/embed" || strings.HasPrefix(path, "/embed_") || path == "/similarity" || path == "/decode"
}

// readModel reads the body at least up to its model, and returns that, or "" if it has none.
func (c *content) readModel() (string, *protocol.Failure) {
	call := c.call
	needsMore := func() bool {
		model, err := c.bufferedModel()
		return model == "" && err == nil && c.fields.ModelMayFollow()
	}
	if failure := c.readBody(needsMore); failure != nil {
		return "", failure
	}

	// The model may be in the part that did not fit in memory.
	unfinished := func() bool { return c.unreadable == nil && !call.Body.Ended.Load() && needsMore() }
	if unfinished() {
		if failure := c.spoolWhile(needsMore); failure != nil {
			return "", failure
		}
	}
	if unfinished() {
		return "", c.modelOutOfReach()
	}
	if c.unreadable != nil {
		return "", c.unreadable
	}

	model, err := c.bufferedModel()
	if err != nil {
		return "", protocol.BadRequest(err)
	}
	c.fields.LimitOtherModels(func(other string) bool { return call.grant.allows(other) })
	return model, nil
}

// bufferedModel returns the model in the part of the body that has been read, or "".
func (c *content) bufferedModel() (string, error) {
	model, err := c.fields.Model()
	if model == "" && c.call.head.info.CleanPath == ollamaShow && !c.fields.ModelMayFollow() {
		model = c.fields.Name()
	}
	return model, err
}

// hintInBody returns the hint in the JSON body or the form of a request that is not known to have a
// model, and names.late. It refuses only an upload that has failed.
func (c *content) hintInBody(h *head) (hint string, late, _ *protocol.Failure) {
	call := c.call
	if !h.hasBody || h.webSocket {
		return "", nil, nil
	}

	// Any other body of unknown length may be a stream whose client waits for the response. But if
	// inspect reads it anyway, the next gate gets it with a length, and must find the same route.
	// curl and fetch send JSON under the last two types by default.
	kind, _, _ := mime.ParseMediaType(h.contentType)
	getsLength := call.Length > 0 || call.mayMove()
	mayBeDocument := getsLength && (kind == "" || kind == encodedForm || kind == "text/plain")
	if !isDocumentType(h.contentType) && !mayBeDocument {
		return "", nil, nil
	}

	c.tolerant = true
	model, failure := c.readModel()
	if failure != nil {
		if c.unreadable == nil {
			late = failure
		}
		return "", late, call.uploadFailure()
	}
	if model == "" && kind == encodedForm {
		form, _ := call.Body.Whole(call.Length) // nil if it is too large
		model = hintIn(string(form))
	}
	return h.routed(model), nil, nil
}

// otherNames returns names.others. model is names.model. In a known API, it refuses a body that a
// server could read differently.
func (c *content) otherNames(h *head, model string) ([]string, *protocol.Failure) {
	call := c.call
	path := h.info.ServerPath

	// An alias is replaced only where the API has its name, so a second occurrence counts.
	others := modelsInQuery(c.r.URL.RawQuery)
	readings, _ := inference.Readings(path)
	for _, reading := range readings {
		others = append(others, hintInPath(reading))
	}
	if model != "" && call.Body == nil {
		others = slices.DeleteFunc(others, func(name string) bool { return name == model })
	}

	if !h.mayNameInBody() {
		return others, nil
	}
	c.tolerant = false

	// A server that has its model in the path takes only adapters from the body.
	if hintInPath(path) != "" {
		if failure := c.readStart(); failure != nil {
			return nil, failure
		}
		return others, c.checkReadable(h)
	}

	inBody, failure := c.readModel()
	if failure != nil {
		return nil, failure
	}
	if inBody != model {
		others = append(others, inBody)
	}
	if failure := c.checkReadable(h); failure != nil {
		return nil, failure
	}
	if !c.fields.IsObject() {
		others = append(others, modelsInQuery(c.urlEncodedBody(h))...)
	}
	return others, nil
}

// readStart reads a body that fits in memory, or else its start. The rest is checked as it passes.
func (c *content) readStart() *protocol.Failure {
	c.openBody()
	c.fields.LimitOtherModels(func(string) bool { return true }) // a malformed form must fail the scan
	if failure := c.readBody(func() bool { return c.call.Body.BytesRead < sniffBytes }); failure != nil {
		return failure
	}
	return c.unreadable
}

// checkReadable refuses a body in which a server could find names that the gate does not.
func (c *content) checkReadable(h *head) *protocol.Failure {
	call := c.call
	if err := reqinfo.CheckFormType(h.contentType); err != nil {
		return protocol.BadRequest(err)
	}
	if c.fields.Wide() && startsAsWideObject(call.Body.Kept) {
		return protocol.BadRequest(errors.New("the request body must be JSON in UTF-8"))
	}
	if _, whole := call.Body.View(call.Length); !whole && !c.fields.IsObject() && h.isURLEncoded() {
		return c.notBuffered(call.Body, "a URL-encoded form")
	}
	return nil
}

// adapterNames returns names.adapters, after otherNames has read the body.
func (c *content) adapterNames(h *head) []string {
	if !inference.MayBeKnown(h.method, h.info.ServerPath) {
		return nil
	}
	adapters := adaptersInQuery(c.r.URL.RawQuery)
	if !h.mayNameInBody() {
		return adapters
	}
	return slices.Concat(adapters, c.fields.TakeAdapters(), adaptersInQuery(c.urlEncodedBody(h)))
}

// isURLEncoded reports whether a server may read the body as a URL-encoded form.
func (h *head) isURLEncoded() bool {
	return strings.Contains(strings.ToLower(h.contentType), encodedForm)
}

// urlEncodedBody returns such a body if it is in memory, and otherwise "".
func (c *content) urlEncodedBody(h *head) string {
	if !h.isURLEncoded() {
		return ""
	}
	form, _ := c.call.Body.Whole(c.call.Length)
	return string(form)
}

// mayNameInBody reports whether some server may take the request for a known API that has names in its
// body.
func (h *head) mayNameInBody() bool {
	path := h.info.ServerPath
	return h.hasBody && !h.webSocket && inference.MayBeKnown(h.method, path) && !hasNoModelField(path)
}

// modelsInQuery returns each model that a server could find in a query or a URL-encoded form.
func modelsInQuery(encoded string) []string {
	return valuesIn(encoded, func(field string) bool { return field == "model" })
}

// adaptersInQuery is modelsInQuery for adapters.
func adaptersInQuery(encoded string) []string { return valuesIn(encoded, reqinfo.IsAdapterField) }

// valuesIn returns the values of some fields. url.ParseQuery would return none if there are very many.
func valuesIn(encoded string, wanted func(field string) bool) (values []string) {
	isSeparator := func(r rune) bool { return r == '&' || r == ';' } // some servers split at both
	for pair := range strings.FieldsFuncSeq(encoded, isSeparator) {
		field, value, _ := strings.Cut(pair, "=")
		if field, _ = url.QueryUnescape(field); !wanted(field) {
			continue
		}
		if value, err := url.QueryUnescape(value); err == nil {
			values = append(values, value)
		}
	}
	return values
}

// startsAsWideObject reports whether a body may be a JSON object in UTF-16 or UTF-32, which Python
// servers read under any Content-Type.
func startsAsWideObject(body []byte) bool {
	const character = 4 // the most bytes of one, or of a byte order mark
	for i, b := range body {
		isBinary := (i >= character && b >= 0xfe) || bytes.HasPrefix(body[i:], make([]byte, character))
		if isBinary || strings.IndexByte("\x00\xfe\xff \t\r\n", b) < 0 {
			return b == '{'
		}
	}
	return true
}

// pathsWithModel are the prefixes that a model's name follows in the Open Inference Protocol and at
// TorchServe.
var pathsWithModel = []string{"/v2/models/", "/v2/repository/models/", "/predictions/", "/explanations/"}

// hintInPath returns the model in a path, or "".
func hintInPath(path string) string {
	for _, prefix := range pathsWithModel {
		if rest, ok := strings.CutPrefix(path, prefix); ok {
			model, _, _ := strings.Cut(rest, "/")
			return model
		}
	}

	// TensorFlow Serving and KServe have /v1/models/NAME[/versions/N]:VERB.
	model, ok := strings.CutPrefix(path, modelPath)
	if !ok {
		return ""
	}
	for _, suffix := range [...]string{":predict", ":explain", ":classify", ":regress", "/metadata"} {
		model = strings.TrimSuffix(model, suffix)
	}
	model, _, _ = strings.Cut(model, "/versions/")
	return model
}

// hintIn returns the model in a query or a URL-encoded form, or "" unless it has exactly one.
func hintIn(encoded string) string {
	if !strings.Contains(encoded, "model=") {
		return ""
	}
	values, _ := url.ParseQuery(encoded) // the server judges the parts that are malformed
	if !values.Has("model") {
		return ""
	}
	model, _ := reqinfo.OneModel(values["model"])
	return model
}
