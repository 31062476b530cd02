// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// This file has what the gate does with a body that does not fit in memory. The client's gate keeps
// it in the spool while it sends it, and the server's gate only passes it on.

// sniffBytes is how much of a body the gate reads to tell JSON from other content.
const sniffBytes = 512

// frugal reports whether a body should leave most of the gate's memory to others. That is so for an
// upload that is too large for memory, or may turn out to be.
func (call *request) frugal() bool {
	mayNotFit := call.Length < 0 || call.Length > call.Config.Limits.KeptBody
	return mayNotFit && call.Info.Opaque() && !call.GRPC
}

// spoolWhile moves the body to the spool, and reads on while needsMore returns true. It stops early
// if the spool has no room. If the spool cannot take the body at all, it reads what fits in memory.
func (c *content) spoolWhile(needsMore func() bool) *protocol.Failure {
	body := c.call.Body
	limits := buffer.SpoolLimits{Body: c.cfg.Limits.SpoolBody, Total: c.cfg.Limits.SpoolBytes}
	if err := body.StartSpool(c.spool, limits); err == nil {
		for needsMore() && body.ReadMore() {
		}
	}
	return c.readBody(needsMore)
}

// keepUpload spools a body that is not in memory, if that lets its request be balanced and
// repeated. Without room in the spool, the request stays pinned to the primary.
func (c *content) keepUpload() *protocol.Failure {
	call := c.call
	if call.FromGate() || !call.mayMove() || !c.isPlainUpload() {
		return nil
	}

	// A form or a raw body is sent while it arrives. JSON may pin its request in any place, so it
	// is read to its end first.
	body := call.Body
	needsMore := func() bool {
		return body.Spooled() && (body.BytesRead < sniffBytes || c.fields.IsObject()) && c.awaitMore()
	}
	isOnlySlow := c.waitIsOver() && call.Length > 0 && body.Fits(call.Length)
	if !isOnlySlow {
		if failure := c.spoolWhile(needsMore); failure != nil {
			return failure
		}
	}

	// A slow body may yet fit in memory.
	if err := body.SpoolError(); err != nil && !body.Ended.Load() && !c.waitIsOver() {
		c.metrics.unspooled.Add(1, call.Label(), spoolReason(err))
		return nil
	}
	if (body.Spooled() || c.waitIsOver()) && c.unreadable == nil {
		call.Info.SetUpload(c.fields)
	}
	return nil
}

// isPlainUpload reports whether the gate can place a request by what it sees of the body in
// passing.
func (c *content) isPlainUpload() bool {
	return c.call.Info.Opaque() && !c.call.GRPC && c.unreadable == nil && reqinfo.Encoding(c.r.Header) == ""
}

// acceptUpload lets an application gate send a body that is not in memory to a server without the
// lease. That gate is not trusted, so the upload is aborted if it turns out to be pinned.
func (c *content) acceptUpload() {
	call := c.call
	leased := c.r.Header.Get(protocol.HeaderEpoch) != ""
	if call.Role != exchange.App || leased || !call.Info.Repeatable || !c.isPlainUpload() {
		return
	}
	c.openBody()
	call.Info.SetUpload(c.fields)
}

// putModelFirst makes an application gate send a spooled form with its model before its files. The
// member checks the model too, and would otherwise have to spool the form again.
func (c *content) putModelFirst() {
	call := c.call
	if !call.Config.IsApp || !call.Body.Spooled() || call.Info.ModelName == "" {
		return
	}
	model, err := c.fields.Model()
	if err != nil {
		return
	}
	if call.Body.Edited() {
		model = call.Info.ModelName // these edits replace those for the alias
	}
	if edits := c.fields.ModelFirstEdits(model); edits != nil {
		call.editBody(edits)
	}
}

// editBody is replaceBody for a body that is not in memory.
func (call *request) editBody(edits []buffer.Edit) {
	call.Body.SetEdits(edits)
	call.Length = call.Body.SentLength()
	call.content.replaced = true
}

// modelOutOfReach refuses a request whose model comes after more than the gate can store. The
// message names a group only if the model could not have selected another one.
func (c *content) modelOutOfReach() *protocol.Failure {
	call := c.call
	const advice = `send the field "model" before the large ones`

	subject := "the request"
	if !call.head.hasChoice() {
		subject = fmt.Sprintf("the request for group %q", call.Group)
	}

	err := call.Body.SpoolError()
	if errors.Is(err, buffer.ErrTooLarge) {
		limit := min(c.cfg.Limits.SpoolBody, c.cfg.Limits.SpoolBytes)
		return &protocol.Failure{
			Status: http.StatusRequestEntityTooLarge,
			Code:   "upload_too_large",
			Reason: fmt.Sprintf("%s exceeds %d bytes, the most that the gate stores to find its model "+
				"(spool_body and spool_bytes in gate.limits): %s", subject, limit, advice),
		}
	}
	return &protocol.Failure{
		Status: http.StatusServiceUnavailable,
		Code:   "upload_not_stored",
		Reason: fmt.Sprintf("the gate cannot store %s to find its model: %v: try again, or %s", subject, err, advice),
	}
}

// spoolReason returns the metric label for an error of the spool.
func spoolReason(err error) string {
	switch {
	case errors.Is(err, buffer.ErrTooLarge):
		return "too_large"
	case errors.Is(err, buffer.ErrSpoolFull):
		return "spool_full"
	case errors.Is(err, buffer.ErrDiskFull):
		return "disk_full"
	}
	return "disk_error"
}
