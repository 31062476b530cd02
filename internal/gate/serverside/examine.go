// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bytes"
	"io"
	"net/http"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/jsonscan"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// wantsExamination reports whether the other gate asks what the server can continue.
func (c *call) wantsExamination(req *http.Request) bool {
	return c.From.Examine && c.Info.ServerPath == protocol.ExaminePath && req.Body != nil
}

// examine takes the place of Send. It probes the server with the fields in the request's body, and
// responds with a protocol.Examination. The probe has about twenty requests in a row, each of which
// would cost the other gate a round trip.
func (v *Visit) examine(req *http.Request) (*http.Response, *protocol.Failure) {
	gate := v.server.gate
	defer func() { _ = req.Body.Close() }()
	fields, err := io.ReadAll(io.LimitReader(req.Body, gate.cfg.Limits.KeptBody))
	if err != nil {
		return nil, protocol.Unavailable(err.Error())
	}
	post := prefill.RenderOnly(gate.Channel(req).Poster(req.Context()), kinds.Of(v.server.Kind))
	support, err := prefill.Probe(post, string(fields))
	if err != nil {
		return nil, protocol.Unavailable(err.Error())
	}

	body := jsonscan.Line(protocol.Examination{Support: &support})
	return &http.Response{
		StatusCode:    http.StatusOK,
		Header:        http.Header{"Content-Type": {"application/json"}},
		Body:          io.NopCloser(bytes.NewReader(body)),
		ContentLength: int64(len(body)),
		Request:       req,
	}, nil
}
