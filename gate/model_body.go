// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/protocol"
)

// readModel reads the body at least up to its model, and returns that, or "" if it has none.
func (c *checker) readModel() (string, *protocol.Failure) {
	call := c.call
	needsMore := func() bool {
		model, err := c.bufferedModel()
		return model == "" && err == nil
	}
	if failure := c.readBody(needsMore); failure != nil {
		return "", failure
	}
	if c.unreadable != nil {
		return "", c.unreadable
	}

	model, err := c.bufferedModel()
	if err != nil {
		return "", protocol.BadRequest(err)
	}
	if model == "" && !call.Body.Ended.Load() { // it may be in the part that did not fit
		return "", c.notBuffered(call.Body, "the part of a request before its model")
	}
	return model, nil
}

// bufferedModel returns the model in the part of the body that has been read, or "".
func (c *checker) bufferedModel() (string, error) {
	call := c.call
	model, err := c.fields.Model(c.r.Header.Get("Content-Type"), call.Body.Kept)
	if model == "" && call.Info.ServerPath == ollamaShow {
		model = gjson.GetBytes(call.Body.Kept, "name").Str
	}
	return model, err
}
