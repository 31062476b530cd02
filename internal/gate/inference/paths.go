// SPDX-License-Identifier: Apache-2.0

// Package inference recognizes the inference requests of model servers by method and path.
//
// It is an allowlist. Servers differ in how they normalize a path, so a list of administrative
// endpoints would have to foresee every spelling. Here an unusual spelling matches none of the known
// APIs, and matches an operator's pattern only if it does so however a server reads it.
package inference

import (
	"net/http"
	"slices"
)

// stateless are the requests that any server with the same model can serve, any number of times.
var stateless = known(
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
	"POST /embed", "POST /embed_all", "POST /embed_sparse", "POST /similarity", "POST /decode",
	"GET /v1/audio/voices", "GET /v1/audio/models",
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
var bound = known(
	"POST /v1/responses", "POST /responses", "GET /v1/responses/**", "POST /v1/responses/*/cancel",
	"POST /v1/responses/input_tokens",
	"POST /v1/responses/render", "POST /open_session", "POST /close_session",
	"POST /v1/images/generations", "POST /v1/images/edits", "POST /v1/images/variations", "GET /v1/images/*/content",
	"POST /v1/videos", "POST /v1/videos/sync", "GET /v1/videos/**", "DELETE /v1/videos/*",
	"GET /v1/audio/speech/stream",
	"POST /v2/repository/index", oip+"RepositoryIndex",
	"GET /load", "GET /v1/loads", "GET /v1/model_info", "GET /tokenizer_info", "GET /inference/v1/render_fingerprint",
	"GET /health_generate", // it makes the engine work, so it needs a key
	"GET /v1/realtime", "POST /invocations", "POST /v2/models/*/infer_stream",
	oip+"ModelStreamInfer", torchServe+"StreamPredictions",
	"GET /version", "GET /info", "GET /props", "GET /api/ps", "GET /model_info", "GET /get_model_info",
	"POST /grpc.health.v1.Health/Watch",
)

// slotless are the requests with a body that a server answers without generating or embedding.
var slotless = known(
	"POST /tokenize", "POST /detokenize", "POST /v1/tokenize", "POST /v1/detokenize", "POST /chat_tokenize",
	"POST /decode", "POST /apply-template", "POST /v1/messages/count_tokens", "POST /v1/responses/input_tokens",
	"POST /v1/chat/completions/render", "POST /v1/completions/render", "POST /v1/messages/render",
	"POST /v1/responses/render", "POST /v1/chat/completions/derender", "POST /v1/completions/derender",
	"POST /separate_reasoning", "POST /parse_function_call", "POST /v1/responses/*/cancel", "POST /api/show",
	"POST /v2/repository/index", oip+"RepositoryIndex", oip+"ModelMetadata", oip+"ModelConfig", oip+"ServerMetadata",
)

// unlessOwned are inference at Text Embeddings Inference, and also a common path of other programs.
var unlessOwned = known("POST /predict")

// jobs are the requests about the result of an earlier one, which they name by its ID.
var jobs = known(
	"/v1/responses/**", "/responses/**", "/v1/videos/**", "/v1/images/*/content",
)

// descriptions are the lists and versions that only some kinds of server have.
var descriptions = known(
	"GET /api/ps", "GET /api/version", "GET /version", "GET /v1/audio/voices", "GET /v1/audio/models", "GET /v2",
	"POST /v2/repository/index",
)

// sessions are the WebSockets and gRPC streams that have all of their state in their connection.
var sessions = known(
	"GET /v1/realtime", "GET /v1/audio/speech/stream", oip+"ModelStreamInfer", torchServe+"StreamPredictions",
)

// modelInMessage are the gRPC methods whose request has a model's name in field 1.
var modelInMessage = known(
	oip+"ModelInfer", oip+"ModelStreamInfer", oip+"ModelMetadata", oip+"ModelConfig", oip+"ModelReady",
	oip+"ModelStatistics", torchServe+"Predictions", torchServe+"StreamPredictions", torchServe+"StreamPredictions2",
)

// page are the static files of llama.cpp's web page.
var page = known("GET /", "GET /index.html", "GET /bundle.js", "GET /bundle.css", "GET /_app/**")

// health are the requests with which load balancers and clients check that inference is available.
var health = known(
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

// Slotless reports whether a request needs none of a server's capacity. path is percent-decoded.
func Slotless(method, path string) bool { return slotless.match(method, path) }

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
	return Stateless(method, path) || bound.match(method, path) || page.match(method, path) ||
		extra.Matches(method, path)
}

// StandardLiterals returns how many segments of a request's path the known APIs spell out, or -1 if
// they do not have it. path is percent-decoded.
func StandardLiterals(method, path string) int {
	return max(stateless.literals(method, path), bound.literals(method, path), health.literals(method, path))
}

// unmistakable are the parts of the known APIs that a program has only if it means to offer that API.
var unmistakable = known(
	"/v1/chat/completions", "/v1/completions", "/v1/embeddings", "/v1/messages", "/v1/messages/**",
	"/v1/responses", "/v1/responses/**", "/v1/audio/**", "/v1/images/**", "/v1/videos", "/v1/videos/**",
	"/v1/realtime", "/v1/models", "/v1/models/**", "/v2/models/**",
	oip+"*", torchServe+"*", "POST /grpc.health.v1.Health/*",
)

// Unmistakable reports whether a request is a health check, or belongs to one of the APIs that many
// servers share. A path such as /generate may be anything in a program of one's own. path is
// percent-decoded.
func Unmistakable(method, path string) bool {
	return HealthCheck(method, path) || (unmistakable.match(method, path) && Allowed(method, path, nil))
}

// AllowedUnlessOwned reports whether a request passes if no model has it among its own paths. path
// is percent-decoded.
func AllowedUnlessOwned(method, path string) bool { return unlessOwned.match(method, path) }

// MayBeKnown reports whether some server may read a request as one of the known APIs. path is
// percent-decoded.
func MayBeKnown(method, path string) bool {
	readings, complete := Readings(path)
	return !complete || slices.ContainsFunc(readings, func(reading string) bool {
		return Allowed(method, withoutFinalSlash(reading), nil)
	})
}

// unguarded are the allowed routes on which vLLM does not check its API key.
var unguarded = known("/invocations", "/score", "/rerank", "/pooling", "/classify", "/tokenize", "/detokenize",
	"/generative_scoring")

// Unguarded reports whether a server may run a request without checking its API key.
func Unguarded(method, path string) bool {
	return method == http.MethodPost && unguarded.match(method, path)
}
