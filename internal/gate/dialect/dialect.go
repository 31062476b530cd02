// SPDX-License-Identifier: Apache-2.0

// Package dialect holds what the gate knows about inference APIs: which requests are stateless, how
// streams are framed and decoded, how errors look, and how to ask for the rest of a response.
//
// Lookup classifies a request once. Each API that generates text has a Dialect in its own file.
package dialect

import (
	"bytes"
	"net/http"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// Dialect is one API for generating text.
type Dialect struct {
	Framing
	// Input names the request fields that grow with a conversation, in the order the model reads
	// them.
	Input []string
	// Options names the object that has Limit, if there is one.
	Options string
	// Limit is the field that limits generated tokens.
	Limit string
	// Stores is set if a server keeps responses unless the request says "store": false.
	Stores bool

	// ErrorEvent encodes an error so that the API's SDKs raise it. last is the previous event's
	// data.
	ErrorEvent func(text string, last []byte) []byte
	// NewWriter returns the Writer for one response.
	NewWriter func(r *Request) Writer

	// suffix ends the endpoint's path.
	suffix string
	decode func(data gjson.Result, e *Event)
	// keepAlive returns an event that clients ignore. If it is nil, a comment serves.
	keepAlive func(r *Request) string
	// fields lists the request fields that resumption understands, and inspect checks their values.
	fields  fieldRules
	inspect func(r *Request)
	// stateful reports whether a request depends on one server's state or has side effects.
	stateful func(request gjson.Result) bool
	// support narrows a server's support for chat to this request. It may be nil.
	support func(r *Request, s prefill.Support) prefill.Support
	// toChat converts a request for a Continuation's detour. It is nil if the API takes none.
	toChat func(request gjson.Result, style chatStyle) string
	// extend returns a request with the output so far added to its input.
	extend func(request string, p Prefix, post prefill.Post) (string, error)
}

// dialects are matched in order.
var dialects = []*Dialect{Chat, Completions, Responses, Messages, OllamaChat, OllamaGenerate, LlamaCpp}

// Endpoint is what the method and path say about a request.
type Endpoint struct {
	// Dialect is nil unless the request belongs to an API that generates text.
	Dialect *Dialect
	// Generates is set if the request asks for a new response in Dialect.
	Generates bool
	// RunsModel is set if a response proves that the engine works.
	RunsModel bool
	// NeedsEngine is RunsModel, and is also set for other inference, whose responses the gate does
	// not read: scores, audio and images.
	NeedsEngine bool
	// MayGenerate is set for the paths on which a server may generate text without a Dialect.
	MayGenerate bool
	// Stateless is set if any server with the same model can serve the request, also twice, unless
	// Stateful says otherwise of its body.
	Stateless bool
	// Repeatable is Stateless, and also set for images and for completions below an unknown path
	// prefix.
	Repeatable bool
	// MakesImage is set for a request that is stateless only if the response has the image itself.
	MakesImage bool
	// ModelSpecific is set if results of different models must not be mixed: vectors, scores,
	// tokens.
	ModelSpecific bool
	// Unrated is set for health checks and model lists, which clients send on their own.
	Unrated bool
	// HealthCheck is set for liveness and readiness checks.
	HealthCheck bool
	// SkipsEngine is set if a server that fails all inference may still serve the request.
	SkipsEngine bool
}

// Lookup classifies a request. path is percent-decoded, as the server sees it.
func Lookup(method, path string) Endpoint {
	e := Endpoint{Stateless: inference.Stateless(method, path)}
	post := method == http.MethodPost
	if generator := ofPath(path); generator != nil {
		e.Dialect = generator
		e.Generates = post
		e.RunsModel = post
	} else if strings.Contains(path, "/v1/responses/") {
		e.Dialect = Responses
	} else if strings.Contains(path, "/v1/messages/") {
		e.Dialect = Messages
	} else if strings.Contains(path, "/api/") {
		e.Dialect = OllamaGenerate // pull, push and create stream alike
	}
	e.Stateless = e.Stateless || post && (path == "/v1/responses" || path == "/responses")
	e.MakesImage = post &&
		(path == "/v1/images/generations" || path == "/v1/images/edits" || path == "/v1/images/variations")
	e.Repeatable = e.Stateless || e.MakesImage || post && (e.Dialect == Chat || e.Dialect == Completions)
	name := path[strings.LastIndexByte(path, '/')+1:]
	switch name {
	case "embeddings", "embedding", "embed", "embed_all", "embed_sparse":
		e.RunsModel = post
		e.ModelSpecific = true
	case "rerank", "reranking", "score", "pooling", "classify", "encode", "tokenize", "detokenize":
		e.ModelSpecific = true
	case "generate", "invocations", "vertex_generate":
		e.RunsModel = post
		e.MayGenerate = post
	case "messages", "chat", "generate_stream", "infer", "infer_stream", "ModelInfer", "ModelStreamInfer":
		e.RunsModel = post
	}
	sendsInput := post || method == http.MethodPut
	e.NeedsEngine = e.RunsModel || (sendsInput && isOtherInference(path, name))
	listsModels := path == "/v1/models" ||
		path == "/models" ||
		path == "/api/tags" ||
		strings.HasPrefix(path, "/v1/models/")
	e.HealthCheck = inference.HealthCheck(method, path)
	e.Unrated = e.Stateless && !post && listsModels || e.HealthCheck
	e.SkipsEngine = e.HealthCheck || skipsEngine(method, name)
	return e
}

// isOtherInference reports whether a path leads to inference for which RunsModel is not set. name
// is its last element.
func isOtherInference(path, name string) bool {
	switch name {
	case "rerank", "reranking", "score", "pooling", "classify", "encode", "infill", "Predictions":
		return true
	case "transcriptions", "translations", "speech":
		return strings.Contains(path, "/audio/")
	case "generations", "edits", "variations":
		return strings.Contains(path, "/images/")
	}
	return strings.HasPrefix(path, "/predictions/")
}

// skipsEngine reports whether the last element of a path names a tokenizer or monitoring route.
func skipsEngine(method, name string) bool {
	switch name {
	case "tokenize", "detokenize", "chat_tokenize", "apply-template", "count_tokens", "show":
		return true
	case "health_generate", "props", "metrics", "models", "tags", "ps", "version", "voices":
		return method == http.MethodGet || method == http.MethodOptions
	}
	return method == http.MethodOptions
}

// Stateful reports whether a body binds its request to one server.
func (e Endpoint) Stateful(body []byte) bool {
	if e.Dialect == nil {
		return !e.ModelSpecific && bytes.Contains(body, []byte("sequence_id")) // a Triton sequence, in JSON or protobuf
	}
	return e.Dialect.stateful != nil && (!jsonscan.ValidBytes(body) || e.Dialect.stateful(jsonscan.View(body)))
}

// WithErrorCode sets the code of an ErrorBody, if its API has one and code is not empty.
func WithErrorCode(body []byte, code string) []byte {
	if code == "" {
		return body
	}
	return []byte(replace(string(body), "error.code", encode(code)))
}

// WithoutRetry marks the error object of an ErrorEvent, if its API has one: the request may be what
// crashes servers. It stands in for the header X-Should-Retry, which a stream can no longer get.
func WithoutRetry(event []byte) []byte {
	const start = `"error":{` // a string would have the quotes escaped
	return bytes.Replace(event, []byte(start), []byte(start+`"should_retry":false,`), 1)
}

// ErrorBody returns the JSON body of an error response in the format of the API at path.
func ErrorBody(path string, status int, text string) []byte {
	body := object{"error": text, "code": status}
	if kind := messagesErrors[status]; kind != "" && Lookup(http.MethodPost, path).Dialect == Messages {
		body = object{"type": "error", "error": object{"type": kind, "message": text}}
	} else if strings.Contains(path, "/v1/") {
		body = object{"error": openAIError(status, text)}
	}
	return []byte(encode(body) + "\n")
}
