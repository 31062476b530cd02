// SPDX-License-Identifier: Apache-2.0

package responses

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// An application gate has no access to sessions. It has a member run the two steps of a turn, with
// its client's key, and runs the request between them itself. So the turn survives the loss of that
// member.
const (
	StepBegin, StepCommit = "begin", "commit"
	// MaxRemoteBytes bounds what StepBegin adds to a request: its history, and a copy for a branch.
	MaxRemoteBytes = 4 * client.MaxConversationBytes
)

// Remote has a member call Serve.
type Remote func(ctx context.Context, step string, body []byte) ([]byte, error)

// remoteTurn is a Turn between the steps.
type remoteTurn struct {
	Thread   string  `json:"thread"`
	Previous *string `json:"previous"`
	Record   record  `json:"record"`
}

// Begin is Store.Begin for a gate without a store.
func (remote Remote) Begin(ctx context.Context, o Caller, body []byte) (*Turn, []byte, error) {
	if err := o.Reserve(Copies * len(body)); err != nil {
		return nil, nil, err
	}
	r, err := parseRequest(body)
	if err != nil {
		return nil, nil, err
	}
	refers := slices.ContainsFunc(r.input, func(item json.RawMessage) bool {
		return gjson.GetBytes(item, "type").Str == "item_reference"
	})
	if !r.Store && r.Previous == "" && !refers {
		return new(Store).begin(ctx, o, r) // it touches no session
	}
	data, err := remote(ctx, StepBegin, body)
	if err != nil {
		return nil, nil, err
	}
	var state remoteTurn
	line, body, _ := bytes.Cut(data, []byte("\n"))
	if err := json.Unmarshal(line, &state); err != nil {
		return nil, nil, err
	}
	return &Turn{remote: remote, thread: state.Thread, previous: state.Previous, record: state.Record}, body, nil
}

// Serve runs a step for an application gate. Whatever that sends, it reaches only the threads of o.
func (s *Store) Serve(ctx context.Context, o Caller, step string, body []byte) ([]byte, error) {
	if step == StepBegin {
		t, expanded, err := s.Begin(ctx, o, body)
		if err != nil {
			return nil, err
		}
		return slices.Concat(encode(remoteTurn{t.thread, t.previous, t.record}), []byte("\n"), expanded), nil
	}
	if err := o.Reserve(Copies * len(body)); err != nil {
		return nil, err
	}
	var state remoteTurn
	if jsonscan.TooDeep(body) || json.Unmarshal(body, &state) != nil || !state.valid() {
		return nil, invalid("the application gate sent a malformed turn")
	}
	// Another member may have committed it, and failed before it could say so.
	_, err := s.load(ctx, o, state.Record.ID)
	if err == nil {
		return nil, nil
	}
	if _, missing := errors.AsType[*Error](err); !missing {
		return nil, err
	}
	if err := s.checkQuota(ctx, o.Owner, 0); err != nil {
		return nil, err
	}
	return nil, (&Turn{
		store:    s,
		owner:    o,
		thread:   state.Thread,
		previous: state.Previous,
		record:   state.Record,
	}).commit(ctx)
}

func (t remoteTurn) valid() bool {
	token, ok := strings.CutPrefix(t.Record.ID, IDPrefix+t.Thread)
	return ok && len(t.Thread) == tokenLength && len(token) == tokenLength && t.Record.Version == recordVersion &&
		gjson.GetBytes(t.Record.Response, "output").Exists() && validUser(t.Record.User)
}
