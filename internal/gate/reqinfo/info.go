// SPDX-License-Identifier: Apache-2.0

// Package reqinfo decides what a request is. The gate asks once, before the first attempt, and
// routing, protection, storing, balancing, warming and reloading all read the result.
package reqinfo

import (
	"crypto/sha256"
	"net/http"
	"path"
	"strconv"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// Info describes a request. It does not change once the first attempt has started.
type Info struct {
	dialect.Endpoint
	// ServerPath is the percent-decoded path that the model server gets. Allow lists match this
	// one.
	ServerPath string
	// CleanPath is ServerPath without dot segments and extra slashes, as a server may read it.
	CleanPath string
	// ModelName is the model that the request names, or empty.
	ModelName string
	// Kept is set if the whole body was buffered before the first attempt, or there is none.
	Kept bool
	// Pinned is set if the request depends on one server's state, or the gate cannot rule that out.
	Pinned bool
	// DeclaredStateless is set if the operator has listed the path as stateless.
	DeclaredStateless bool
	// RunsOnce is set if the operator has listed it otherwise, or has left it out for a server of
	// their own.
	RunsOnce bool
	// Idempotent is set if HTTP allows the request to run twice.
	Idempotent bool
	// Slotless is set if the server needs none of its capacity for the request, as to count tokens.
	Slotless bool
	// Session is set for a WebSocket or gRPC stream that any server of a pool may take.
	Session bool
	// Streams is set if the request asks for a streamed response.
	Streams bool
	// HasTools is set if it offers tools, whose calls a server may hold back until they are complete.
	HasTools bool
	// RendersOnly is set if it asks Ollama for its prompt, and not for an answer.
	RendersOnly bool
	// MayStore is set if a server may keep the response for later requests.
	MayStore bool
	// Conversation and Priority are set by SetConversation and SetPriority.
	Conversation [sha256.Size]byte
	Priority     int64
	// HasPriority is set if the request gives its Priority.
	HasPriority bool
}

// New describes a request whose body, if it has one, has not been read.
func New(method, serverPath string, hasBody bool) Info {
	e := dialect.Lookup(method, serverPath)
	rooted := serverPath
	if !path.IsAbs(rooted) {
		rooted = "/" + rooted
	}
	return Info{
		Endpoint: e, ServerPath: serverPath, CleanPath: path.Clean(rooted),
		Slotless: e.Unrated || method == http.MethodOptions || inference.Slotless(method, serverPath),
		Kept:     !hasBody, Pinned: hasBody, MayStore: e.Generates && e.Dialect.Stores,
	}
}

// SetBody records what a whole, uncompressed body says. f has scanned it. server is the kind that
// gets it.
func (i *Info) SetBody(body []byte, f *Fields, server kinds.Kind) {
	stream := f.values[fieldStream].parsed()
	if f.IsObject() && i.Dialect == nil {
		f.ignoreSequence = i.ModelSpecific
		i.Pinned = f.pins() // the scan has searched the body already
	} else {
		i.Pinned = f.pinned || f.Wide() && i.Dialect != nil || i.Stateful(body)
	}
	i.Kept = true
	// Stateful has validated the body.
	i.Pinned = i.Pinned || !server.NoActingTools && i.HasActingTools(jsonscan.View(body))
	i.Streams = i.Generates && (stream.Bool() || stream.Type == gjson.Null && i.Dialect.Framing == dialect.NDJSON)
	i.HasTools = f.raw(body, "tools").IsArray()
	i.RendersOnly = i.ServerPath == "/api/chat" && f.raw(body, "_debug_render_only").Bool()
	i.MayStore = i.Generates && i.Dialect.Stores && !f.StoreOff()
	if i.MakesImage && wantsInlineImage(body, f.scanner.Object) {
		i.Stateless = true
	}
}

// SetPriority follows SetBody.
func (i *Info) SetPriority(header http.Header, body []byte, f *Fields, server kinds.Kind) {
	field := f.raw(body, "priority")
	i.Priority = field.Int()
	i.HasPriority = field.Type != gjson.Null
	if priority, err := strconv.ParseInt(header.Get(server.Priority.Header), 10, 64); err == nil {
		i.Priority = priority
		i.HasPriority = true
	}
}

// SetConversation follows SetBody for a request that may be balanced. It reads only the start of the
// conversation.
func (i *Info) SetConversation(header http.Header, body []byte, f *Fields) {
	if i.Generates {
		i.Conversation = i.Dialect.Conversation(header, func(name string) gjson.Result { return f.raw(body, name) })
	}
}
