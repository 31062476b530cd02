// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"net/http"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// inspect completes the request's Info. It reads the body only if the route acts on its content.
func (c *content) inspect() *protocol.Failure {
	call := c.call
	c.defaultResumeMode()
	if call.Length == 0 || call.Info.Session {
		return nil
	}

	// The gate does not know what the fields of a model's own API mean, so it refuses none.
	readingBegun := call.Body != nil
	storeNeedsBody := call.target.stored && call.head.method == http.MethodPost
	if call.Info.DeclaredStateless && !call.head.info.Repeatable && !readingBegun && !storeNeedsBody {
		c.tolerant = true
	}

	// Read the body if an earlier step has begun to, the response store needs it, or the route
	// can use it.
	if !readingBegun && !storeNeedsBody && !c.wantsBody() {
		c.acceptUpload()
		return nil
	}

	if storeNeedsBody {
		if failure := c.reserveForStore(); failure != nil {
			return failure
		}
	}

	// A member's request is not refused here. Its attempt at the server reports the failure.
	failure := c.readBody(nil)
	if failure != nil && !call.Trusted() {
		return failure
	}
	if call.MaxBody > 0 && call.Length > call.MaxBody { // a decompressed body may have grown
		return call.TooLarge()
	}

	// What does not fit in memory may go to the spool.
	if _, whole := call.Body.View(call.Length); !whole {
		if failure := c.keepUpload(); failure != nil {
			return failure
		}
	}

	body, whole := call.Body.View(call.Length)
	if storeNeedsBody && c.unreadable != nil {
		return c.unreadable
	}
	if storeNeedsBody && !whole {
		return c.notBuffered(call.Body, "a request whose response is stored")
	}

	if !whole {
		c.acceptUpload()
		c.putModelFirst()
		return nil
	}

	// A body that the gate cannot keep or understand leaves the request pinned to the primary.
	kept := !call.Body.Once // with Once, it is freed after the first attempt
	if !kept || c.unreadable != nil {
		call.Info.Kept = kept
		return nil
	}
	call.describe(c.r.Header, body, c.fields)
	if call.Info.ModelName == "" {
		// Ignore the error about an ambiguous model, which matters only to a route by model.
		call.Info.ModelName, _ = c.fields.Model()
	}
	return nil
}

// defaultResumeMode sets the mode of a repeatable request whose route has none, if the route
// is balanced or its group has inference servers. For a member's request, the member resumes.
func (c *content) defaultResumeMode() {
	call := c.call
	if call.Trusted() || !call.Info.Repeatable || call.Resume != resume.Off {
		return
	}
	if call.Balance != "" || c.shared.Cluster.Inference(call.Group) {
		call.Resume = cmp.Or(c.cfg.InferenceResume, resume.Auto)
	}
}

// wantsBody reports whether the body is worth reading before the first attempt: the request may go
// to another server than the primary, or warm one.
func (c *content) wantsBody() bool {
	call := c.call

	// A WebSocket has no body to wait for. A sending gate that waits for 100 Continue may be unable
	// to send its body twice, so it must not be asked for it before the request is admitted.
	gateAwaitsContinue := call.FromGate() && call.Upload.Expects
	if call.head.webSocket || gateAwaitsContinue {
		return false
	}

	warms := call.Info.Generates && call.Warm
	return call.mayMove() || warms
}

// mayMove reports whether the request may go to another server than the primary, or to a second one.
func (call *request) mayMove() bool {
	balanced := call.Balance != "" || call.From.Placement != nil
	return call.Info.Repeatable && (call.Resumes() || balanced || call.Fallback != nil)
}

// describe records what a whole, uncompressed body says. fields has scanned it.
func (call *request) describe(header http.Header, body []byte, fields *reqinfo.Fields) {
	kind := call.Config.Cluster.Kind(call.Group)
	call.Info.SetBody(body, fields, kind)
	call.Info.SetPriority(header, body, fields, kind)
	if call.Balance != "" && !call.FromGate() {
		call.Info.SetConversation(header, body, fields)
	}
}
