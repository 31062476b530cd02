// SPDX-License-Identifier: Apache-2.0

package server

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/turn"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The record of a turn, which contributing/design/turns.md specifies and the Python package shares.
const (
	recordVersion = 1
	partBytes     = hastate.DefaultSessionValueBytes
	// A client may repeat a request for clientKeyTTL. A gate has given up long before gateKeyTTL.
	clientKeyTTL, gateKeyTTL = 24 * time.Hour, time.Hour
	// partGrace is how much longer than their record the parts live, which are written before it.
	partGrace = 10 * time.Minute
)

// turnRecord is the session that has the response for one client's key.
type turnRecord struct {
	sessions *client.Sessions
	id       string
	// fingerprint identifies the request's method, URL and body.
	fingerprint string
	ttl         time.Duration
}

// storedResponse is the first line of a record. The body follows it, unless there are parts.
type storedResponse struct {
	Version     int         `json:"version"`
	Fingerprint string      `json:"request"`
	Status      int         `json:"status"`
	Headers     [][2]string `json:"headers"`
	// Parts are the IDs of the sessions that have a large body.
	Parts []string `json:"parts,omitempty"`
}

func digest(text string, more []byte) string {
	hash := sha256.New()
	hash.Write([]byte(text))
	hash.Write(more)
	return hex.EncodeToString(hash.Sum(nil)[:16])
}

// recordOf returns the record of a request with a key, which may not exist yet.
func recordOf(r *http.Request, body []byte, sessions *client.Sessions) *turnRecord {
	key := turn.Key(r.Header)
	owner := cmp.Or(r.Header.Get("X-Ha-Client"), r.Header.Get("Authorization"), r.Header.Get("X-Api-Key"))
	record := &turnRecord{
		sessions:    sessions,
		id:          "turn/" + digest(owner+"\n"+key, nil),
		fingerprint: digest(r.Method+" "+r.RequestURI+"\n", body),
		ttl:         clientKeyTTL,
	}
	if strings.HasPrefix(key, turn.GateKeyPrefix) {
		record.ttl = gateKeyTTL
	}
	return record
}

// replay sends the stored response, and reports whether there is one.
func (t *turnRecord) replay(ctx context.Context, w http.ResponseWriter) (found bool, _ error) {
	session, err := t.sessions.Get(ctx, t.id, 0)
	if errors.Is(err, hastate.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	line, body, _ := bytes.Cut(session.GetValue(), []byte("\n"))
	var stored storedResponse
	err = json.Unmarshal(line, &stored)
	if err != nil || stored.Version != recordVersion {
		return true, fmt.Errorf("session %q is no record of a turn that this version can read", t.id)
	}
	if stored.Fingerprint != t.fingerprint {
		return true, errKeyReused
	}
	for _, id := range stored.Parts {
		part, err := t.sessions.Get(ctx, id, 0)
		if err != nil {
			return true, err
		}
		body = append(body, part.GetValue()...)
	}

	response := turnResponse{to: w, header: http.Header{}, status: stored.Status, body: body}
	for _, header := range stored.Headers {
		response.header.Add(header[0], header[1])
	}
	response.header.Set(turn.HeaderReplayed, "true")
	return true, response.finish()
}

// prepare returns the operation that stores a response. It first writes the parts of a large one.
func (t *turnRecord) prepare(
	ctx context.Context,
	response *turnResponse,
	labels map[string]string,
) (*pb.SessionOp, error) {
	stored := storedResponse{
		Version:     recordVersion,
		Fingerprint: t.fingerprint,
		Status:      response.status,
		Headers:     [][2]string{},
	}
	for name, values := range response.header {
		for _, value := range values {
			stored.Headers = append(stored.Headers, [2]string{strings.ToLower(name), value})
		}
	}
	put := func(id string, value []byte, ttl time.Duration) *pb.PutRequest {
		session := &pb.Session{Id: id, Value: value, Labels: labels, TtlMs: uint64(ttl.Milliseconds())}
		return &pb.PutRequest{Session: session, IfAbsent: true}
	}

	body := response.body
	if len(body) > partBytes/2 {
		for part := range slices.Chunk(body, partBytes) {
			id := "turn-data/" + rand.Text()
			if _, err := t.sessions.Put(ctx, put(id, part, t.ttl+partGrace)); err != nil {
				return nil, err
			}
			stored.Parts = append(stored.Parts, id)
		}
		body = nil
	}
	line, _ := json.Marshal(stored) // it has only numbers and strings
	value := slices.Concat(line, []byte("\n"), body)
	return &pb.SessionOp{Op: &pb.SessionOp_Put{Put: put(t.id, value, t.ttl)}}, nil
}
