// SPDX-License-Identifier: Apache-2.0

// Package inference recognizes the inference requests of model servers by method and path.
//
// It is an allowlist. Servers differ in how they normalize a path, so a list of administrative
// endpoints would have to foresee every spelling. Here an unusual spelling matches nothing.
package inference

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// stateless are the requests that any server with the same model can serve, any number of times.
var stateless = mustParse(
	// OpenAI and Anthropic APIs
	"POST /v1/chat/completions", "POST /v1/completions", "POST /v1/embeddings", "POST /v1/rerank", "POST /v1/reranking",
	"POST /v1/score", "POST /v1/audio/transcriptions", "POST /v1/audio/translations", "POST /v1/audio/speech",
	"POST /v1/messages", "POST /v1/messages/count_tokens", "POST /v1/tokenize", "POST /v1/detokenize",
	"GET /v1/models", "GET /v1/models/**",
	// vLLM, SGLang, llama.cpp and TGI
	"POST /chat/completions", "POST /completions", "POST /completion", "POST /infill", "POST /embedding",
	"POST /embeddings",
	"POST /rerank", "POST /reranking", "POST /v2/rerank", "POST /score", "POST /pooling", "POST /classify",
	"POST /encode",
	"POST /tokenize", "POST /detokenize", "POST /apply-template", "POST /chat_tokenize", "POST /generate",
	"POST /generate_stream", "GET /models",
	"POST /v2/embed", "POST /v1/chat/completions/batch", "POST /v1/classify", "POST /cohere/v2/chat",
	"POST /generative_scoring", "POST /v1/decisions", "POST /v1/systemone", "POST /vertex_generate",
	"POST /inference/v1/generate",
	"PUT /generate", "PUT /encode", "PUT /classify", "PUT /v1/rerank", "POST /separate_reasoning",
	"POST /parse_function_call",
	"POST /v1/chat/completions/render", "POST /v1/completions/render", "POST /v1/messages/render",
	"POST /v1/chat/completions/derender", "POST /v1/completions/derender",
	// Text Embeddings Inference, and speech servers
	"POST /embed", "POST /embed_all", "POST /embed_sparse", "GET /v1/audio/voices", "GET /v1/audio/models",
	// Ollama
	"POST /api/chat", "POST /api/generate", "POST /api/embed", "POST /api/embeddings", "POST /api/show",
	"GET /api/tags", "GET /api/version",
	// Open Inference Protocol (Triton, MLServer)
	"GET /v2", "GET /v2/models/*", "GET /v2/models/*/config", "GET /v2/models/*/versions/*",
	"GET /v2/models/*/versions/*/config",
	"POST /v2/models/*/infer", "POST /v2/models/*/generate", "POST /v2/models/*/generate_stream",
	"POST /v2/models/*/versions/*/infer", "POST /v2/models/*/versions/*/generate",
	"POST /v2/models/*/versions/*/generate_stream",
	oip+"ModelInfer", oip+"ModelMetadata", oip+"ModelConfig", oip+"ServerMetadata",
	// TorchServe
	"POST /predictions/*", "POST /predictions/*/*", "PUT /predictions/*", "PUT /predictions/*/*",
	"POST /explanations/*", torchServe+"Predictions",
)

// bound are the other requests of inference clients. They keep state on one server or describe it.
var bound = mustParse(
	"POST /v1/responses", "POST /responses", "GET /v1/responses/**", "POST /v1/responses/*/cancel",
	"POST /v1/responses/input_tokens",
	"POST /v1/responses/render", "POST /open_session", "POST /close_session",
	"POST /v1/images/generations", "POST /v1/images/edits", "POST /v1/images/variations", "GET /v1/images/*/content",
	"POST /v1/videos", "GET /v1/videos/**",
	"POST /v2/repository/index", oip+"RepositoryIndex",
	"GET /load", "GET /v1/loads", "GET /v1/model_info", "GET /tokenizer_info", "GET /inference/v1/render_fingerprint",
	"GET /health_generate", // it makes the engine work, so it needs a key
	"GET /v1/realtime", "POST /invocations", "POST /v2/models/*/infer_stream",
	oip+"ModelStreamInfer", torchServe+"StreamPredictions",
	"GET /version", "GET /info", "GET /props", "GET /api/ps", "GET /model_info", "GET /get_model_info",
	"POST /grpc.health.v1.Health/Watch",
)

// jobs are the requests about the result of an earlier one, which they name by its ID.
var jobs = mustParse(
	"/v1/responses/**", "/responses/**", "/v1/videos/**", "/v1/images/*/content",
)

// descriptions are the lists and versions that only some kinds of server have.
var descriptions = mustParse(
	"GET /api/ps", "GET /api/version", "GET /version", "GET /v1/audio/voices", "GET /v1/audio/models", "GET /v2",
	"POST /v2/repository/index",
)

// sessions are the WebSockets and gRPC streams that have all of their state in their connection.
var sessions = mustParse("GET /v1/realtime", oip+"ModelStreamInfer", torchServe+"StreamPredictions")

// modelInMessage are the gRPC methods whose request has a model's name in field 1.
var modelInMessage = mustParse(
	oip+"ModelInfer", oip+"ModelStreamInfer", oip+"ModelMetadata", oip+"ModelConfig", oip+"ModelReady",
	oip+"ModelStatistics", torchServe+"Predictions", torchServe+"StreamPredictions", torchServe+"StreamPredictions2",
)

// page are the static files of llama.cpp's web page.
var page = mustParse("GET /", "GET /index.html", "GET /bundle.js", "GET /bundle.css", "GET /_app/**")

// health are the requests with which load balancers and clients check that inference is available.
var health = mustParse(
	"GET /health", "GET /v1/health", "GET /ready", "GET /readyz", "GET /liveness", "GET /ping", "POST /ping",
	"GET /v2/health/live", "GET /v2/health/ready",
	"GET /v2/models/*/ready", "GET /v2/models/*/versions/*/ready",
	oip+"ServerLive", oip+"ServerReady", oip+"ModelReady", torchServe+"Ping", "POST /grpc.health.v1.Health/Check",
)

const (
	oip        = "POST /inference.GRPCInferenceService/"
	torchServe = "POST /org.pytorch.serve.grpc.inference.InferenceAPIsService/"
)

// Stateless reports whether any server with the same model can serve a request, also twice. path is
// percent-decoded.
func Stateless(method, path string) bool {
	return stateless.match(method, path) || HealthCheck(method, path)
}

// HealthCheck reports whether a request only asks if the server is up. path is percent-decoded.
func HealthCheck(method, path string) bool {
	// The Ollama CLI sends HEAD / before each command. GET / may be an application's own endpoint.
	return health.match(method, path) || method == http.MethodHead && path == "/"
}

// Job reports whether a request is about the result of an earlier one. path is percent-decoded.
func Job(method, path string) bool { return jobs.match(method, path) }

// Description reports whether a request asks for a list or a version that any server which has the
// path may supply. path is percent-decoded.
func Description(method, path string) bool { return descriptions.match(method, path) }

// Session reports whether any server may take a WebSocket or gRPC stream. path is percent-decoded.
func Session(method, path string) bool { return sessions.match(method, path) }

// NamesModelInMessage reports whether the request of a gRPC method has a model's name in field 1.
func NamesModelInMessage(path string) bool { return modelInMessage.match(http.MethodPost, path) }

// WebPage reports whether a request loads a file of llama.cpp's web page. path is percent-decoded.
func WebPage(method, path string) bool {
	return method != http.MethodOptions && page.match(method, path)
}

// Allowed reports whether a request is inference, a related read, or one of extra. path is
// percent-decoded.
func Allowed(method, path string, extra Rules) bool {
	return Stateless(method, path) || bound.match(method, path) || page.match(method, path) || extra.match(method, path)
}

// unguarded are the allowed routes on which vLLM does not check its API key.
var unguarded = mustParse("/invocations", "/score", "/rerank", "/pooling", "/classify", "/tokenize", "/detokenize",
	"/generative_scoring")

// Unguarded reports whether a server may run a request without checking its API key.
func Unguarded(method, path string) bool {
	return method == http.MethodPost && unguarded.match(method, path)
}

// Denies reports whether a request that is Allowed matches a rule. A preflight passes, since it may
// be for another method.
func (rules Rules) Denies(method, path string) bool {
	return method != http.MethodOptions && rules.match(method, path)
}

// Matches reports whether a request matches a rule, or is the preflight of one that may.
func (rules Rules) Matches(method, path string) bool { return rules.match(method, path) }

// MatchesByWildcard is Matches for the rules that have a wildcard, which may stand for an ID.
func (rules Rules) MatchesByWildcard(method, path string) bool {
	segments, ok := split(path)
	return ok && slices.ContainsFunc(rules, func(r rule) bool {
		return r.literals() < len(r.segments) && r.match(method, segments)
	})
}

// Specificity is 0 if no rule matches a request. Otherwise it grows with the literal segments of
// the best rule that does, and among equals is higher if that rule has a method.
func (rules Rules) Specificity(method, path string) int {
	if len(rules) == 0 {
		return 0
	}
	segments, ok := split(path)
	best := 0
	for _, r := range rules {
		if !ok || !r.match(method, segments) {
			continue
		}
		specificity := 1 + 2*r.literals()
		if r.method != "" {
			specificity++
		}
		best = max(best, specificity)
	}
	return best
}

var methods = []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete}

// Rules is a set of request patterns.
type Rules []rule

type rule struct {
	method   string // empty matches any
	segments []string
}

// Parse reads patterns of the form "[METHOD:]/path" or "METHOD /path". In the path, * is one
// segment and a final ** is one or more.
func Parse(patterns ...string) (Rules, error) {
	var rules Rules
	for _, pattern := range patterns {
		method, path, hasPath := strings.Cut(pattern, "/")
		method = strings.Trim(method, ": ")
		segments, ok := split("/" + path)
		ok = ok && hasPath && (method == "" || slices.Contains(methods, strings.ToUpper(method)))
		for i, s := range segments {
			ok = ok && (!strings.Contains(s, "*") || s == "*" || s == "**" && i == len(segments)-1)
		}
		if !ok {
			return nil, fmt.Errorf("invalid path pattern %q: write it as /predict, POST:/models/*/run or GET:/ui/**, "+
				"with * for a parameter",
				pattern)
		}
		rules = append(rules, rule{strings.ToUpper(method), segments})
	}
	return rules, nil
}

func mustParse(patterns ...string) Rules {
	rules, err := Parse(patterns...)
	if err != nil {
		panic(err)
	}
	return rules
}

// split returns the segments of a path. It reports false if a server might normalize the path to
// another: by resolving dot segments, merging slashes, decoding it again or removing parameters.
func split(path string) ([]string, bool) {
	rest, ok := strings.CutPrefix(path, "/")
	if !ok || rest == "" {
		return nil, ok
	}
	if strings.ContainsFunc(rest, func(r rune) bool {
		return r <= ' ' || r > '~' || strings.ContainsRune(`%\;?#`, r)
	}) {
		return nil, false
	}
	segments := strings.Split(rest, "/")
	return segments, !slices.ContainsFunc(segments, func(s string) bool { return strings.Trim(s, ".") == "" })
}

func (rules Rules) match(method, path string) bool {
	if len(rules) == 0 {
		return false
	}
	segments, ok := split(path)
	return ok && slices.ContainsFunc(rules, func(r rule) bool { return r.match(method, segments) })
}

func (r rule) match(method string, segments []string) bool {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	// A browser's CORS preflight precedes a request with any method.
	return (r.method == "" || r.method == method || method == http.MethodOptions) && r.matchPath(segments)
}

// literals counts the segments that are no wildcard.
func (r rule) literals() int {
	count := 0
	for _, segment := range r.segments {
		if !strings.HasPrefix(segment, "*") {
			count++
		}
	}
	return count
}

func (r rule) matchPath(segments []string) bool {
	for i, want := range r.segments {
		switch {
		case i == len(segments):
			return false
		case want == "**":
			return true
		case want != "*" && want != segments[i]:
			return false
		}
	}
	return len(segments) == len(r.segments)
}
