// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/protocol"
)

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

// keyMayName reports whether the request's key may use a model that a large form names after the one
// that has selected its route. The server may take either, and may serve other groups too.
func (c *checker) keyMayName(model string) bool {
	routes := c.cfg.Routes
	selected := routeFor(routes, model)
	for i, route := range routes {
		leadsThere := i == selected || route.names(model) || route.names(adapterOf(model))
		if leadsThere && !c.call.keyPolicy.Allows(cmp.Or(route.Group, c.cfg.Group)) {
			return false
		}
	}
	return true
}

// bufferedModel returns the model in the part of the body that has been read, or "".
func (c *checker) bufferedModel() (string, error) {
	call := c.call
	model, err := c.fields.Model()
	if model == "" && call.Info.ServerPath == ollamaShow && !call.Body.Spooled() {
		model = gjson.GetBytes(call.Body.Kept, "name").Str
	}
	return model, err
}
