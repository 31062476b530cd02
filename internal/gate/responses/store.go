// SPDX-License-Identifier: Apache-2.0

// Package responses keeps the state of the OpenAI Responses API in the cluster, so that model
// servers need none.
//
// A chain of responses is a thread: one conversation with a record for each response. A response ID
// names its thread. contributing/design/conversation-layout.md specifies the layout.
package responses

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/security/auth"
)

const (
	// Group holds the sessions of all routes, because a request for a stored response names no
	// model.
	Group = auth.StoredResponses
	// IDPrefix starts the ID of each stored response. The thread and a random part follow.
	IDPrefix = "resp_ha"
	// Copies is how often a request or a thread is in memory while it is parsed and encoded again.
	Copies = 4

	tokenLength   = 24
	recordVersion = 1
	// maxLoads bounds the threads that are read into memory at once.
	maxLoads = 16
)

// Error is a refusal with its HTTP status. Other errors mean that the store is unavailable.
type Error struct {
	Status  int
	Message string
}

func (e *Error) Error() string { return e.Message }

func invalid(format string, args ...any) error {
	return &Error{http.StatusBadRequest, fmt.Sprintf(format, args...)}
}

func notFound(id string) error {
	return &Error{
		http.StatusNotFound,
		fmt.Sprintf(
			"response %.80q not found: it was not stored, has expired, was deleted, or belongs to another API key",
			id,
		),
	}
}

// Owner is who may see a response.
type Owner struct {
	// Key is the name of a key that the gate has verified.
	Key string
	// Credential is what the client sent, if there is no Key. Clients can make those up, so they
	// share one quota.
	Credential string
}

// Caller is an Owner's request.
type Caller struct {
	Owner
	// Reserve is called before the store uses that much more memory. Its error ends the call.
	Reserve func(bytes int) error
}

func digest(parts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "\n")))
	return hex.EncodeToString(sum[:16])
}

func (o Owner) prefix() string { return digest(o.Key) + "/" }

func (o Owner) conversationID(thread string) string { return o.prefix() + digest(thread, o.Credential) }

func newToken() string { return strings.ToLower(rand.Text()[:tokenLength]) }

// Store is safe for concurrent use.
type Store struct {
	sessions *client.Sessions
	ttl      time.Duration
	quota    int64
	loads    chan struct{}
	accounts sync.Map // of *account, by Owner.Key
}

// New returns a store whose threads expire ttl after their last write. Each key may fill quota
// bytes.
func New(c *client.Client, ttl time.Duration, quota int64) *Store {
	return &Store{sessions: c.Sessions(Group), ttl: ttl, quota: quota, loads: make(chan struct{}, maxLoads)}
}

// record is one item of a thread. Without a Response, it deletes the response with its ID.
type record struct {
	Version int    `json:"version"`
	ID      string `json:"id"`
	// Parent is the earlier record whose history precedes Input.
	Parent   string            `json:"parent,omitempty"`
	User     string            `json:"user,omitempty"`
	Input    []json.RawMessage `json:"input,omitempty"`
	Response json.RawMessage   `json:"response,omitempty"`
}

type thread struct {
	name    string
	records []record
	bytes   int
	// live are the indexes of the responses that are not deleted, by ID.
	live map[string]int
}

func (s *Store) conversation(o Owner, thread, user string) *client.Conversation {
	labels := map[string]string{"gate": "responses"}
	if o.Key != "" {
		labels["key"] = o.Key
	}
	if user != "" {
		labels["user"] = user
	}
	return s.sessions.Conversation(o.conversationID(thread), client.ConversationOptions{TTL: s.ttl, Labels: labels})
}

// withThread calls use with the thread of a response, once it may be read into memory.
func (s *Store) withThread(ctx context.Context, o Caller, id string, use func(name string) error) error {
	tokens, ok := strings.CutPrefix(id, IDPrefix)
	if !ok || len(tokens) != 2*tokenLength {
		return notFound(id)
	}
	select {
	case s.loads <- struct{}{}:
		defer func() { <-s.loads }()
	case <-ctx.Done():
		return ctx.Err()
	}
	name := tokens[:tokenLength]
	for info, err := range s.sessions.Conversations(ctx, o.conversationID(name)) {
		if err == nil {
			err = o.Reserve(Copies * info.Bytes)
		}
		if err != nil {
			return err
		}
	}
	return use(name)
}

// load reads the thread of a response, and fails unless that response is live.
func (s *Store) load(ctx context.Context, o Caller, id string) (t *thread, err error) {
	err = s.withThread(ctx, o, id, func(name string) error {
		items, err := s.conversation(o.Owner, name, "").Items(ctx)
		if err == nil {
			t, err = parseThread(name, items)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if _, ok := t.live[id]; !ok {
		return nil, notFound(id)
	}
	return t, nil
}

func parseThread(name string, items [][]byte) (*thread, error) {
	t := &thread{name: name, live: map[string]int{}}
	for i, item := range items {
		var r record
		if json.Unmarshal(item, &r) != nil || r.Version != recordVersion {
			return nil, fmt.Errorf("%w: a stored response has an unknown format: upgrade this node",
				hastate.ErrPrecondition)
		}
		t.records = append(t.records, r)
		t.bytes += len(item)
		t.live[r.ID] = i
		if r.Response == nil {
			delete(t.live, r.ID)
		}
	}
	return t, nil
}

// history returns the input and output items of a response and its ancestors, oldest first.
func (t *thread) history(id string) ([]json.RawMessage, error) {
	var parts [][]json.RawMessage
	for _, r := range slices.Backward(t.records) {
		var response struct{ Output []json.RawMessage }
		if r.ID == id && json.Unmarshal(r.Response, &response) == nil {
			parts = append(parts, response.Output, r.Input)
			id = r.Parent
		}
	}
	if id != "" {
		return nil, notFound(id)
	}
	slices.Reverse(parts)
	return slices.Concat(parts...), nil
}

// Get returns a response as its client received it.
func (s *Store) Get(ctx context.Context, o Caller, id string) ([]byte, error) {
	t, err := s.load(ctx, o, id)
	if err != nil {
		return nil, err
	}
	return t.records[t.live[id]].Response, nil
}
