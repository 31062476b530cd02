// SPDX-License-Identifier: Apache-2.0

package proxy

import "github.com/hastate/hastate/internal/gate/protocol"

// readModel reads the body at least up to its model, and returns that, or "" if it has none.
func (c *checker) readModel() (string, *protocol.Failure) {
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
	c.fields.LimitOtherModels(c.keyMayName)
	return model, nil
}

// bufferedModel returns the model in the part of the body that has been read, or "".
func (c *checker) bufferedModel() (string, error) {
	call := c.call
	model, err := c.fields.Model()
	if model == "" && call.Info.CleanPath == ollamaShow && !c.fields.ModelMayFollow() {
		model = c.fields.Name()
	}
	return model, err
}
