// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http"
	"sync"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/responses"
	"github.com/hastate/hastate/internal/gate/stream"
)

// checkOwner keeps a client from using the responses that a model server has stored for another API
// key. For that, clients see only response IDs that the gate has signed for their key. The function
// verifies the IDs in a request, replaces them with the server's, and sets the transport that signs
// those in the response.
func (c *content) checkOwner() *protocol.Failure {
	call := c.call
	pathID, isResponsesAPI := call.Info.ResponseID(call.head.method)
	if !isResponsesAPI || call.head.method == http.MethodOptions {
		return nil
	}
	// A request without a key has no owner, and the gate's own store checks owners itself.
	if call.KeyName == "" || call.target.stored {
		return nil
	}
	// There is nothing to protect if all keys have one name, or the servers store no responses.
	onlyOneOwner := !c.cfg.APIKeys.file.HasOther(call.KeyName)
	if onlyOneOwner || c.storesNothing() {
		return c.unsign(pathID)
	}
	if call.head.webSocket { // the gate cannot see the IDs in a WebSocket's messages
		return &protocol.Failure{
			Status: http.StatusUpgradeRequired,
			Reason: "with client keys, the Responses API is available only over HTTP, not WebSocket",
		}
	}

	signing := &signingTransport{gate: c.Gate, call: call, signsOwnID: true}
	switch {
	case pathID != "": // the request is about a stored response
		serverID, failure := signing.verify(pathID)
		if failure != nil {
			return failure
		}
		c.setServerPath(call.Info.WithResponseID(pathID, serverID))

	case call.Length != 0: // the request creates a response, which may follow a stored one
		hasPrevious, failure := c.checkPrevious(signing)
		if failure != nil {
			return failure
		}
		signing.signsOwnID = !c.fields.StoreOff()
		if !signing.signsOwnID && !hasPrevious {
			return nil // the response has no ID to sign
		}
	}
	call.rewriting.transport = signing
	return nil
}

// storesNothing reports whether the servers of the request's group are known to keep no responses.
func (c *content) storesNothing() bool {
	call := c.call
	if local := c.server.Server(call.Group); local != nil && kinds.Of(local.Kind).StoresNothing {
		return true
	}
	return !c.client.MayStore(call.Group)
}

// unsign replaces signed IDs with the server's, and lets any other ID pass. It is for a gate that
// no longer signs IDs, whose clients may still have signed ones. pathID is the ID in the request's
// path, or "".
func (c *content) unsign(pathID string) *protocol.Failure {
	call := c.call
	signing := &signingTransport{gate: c.Gate, call: call}

	// Replace a signed ID in the path.
	if serverID, invalid := signing.verify(pathID); invalid == nil {
		c.setServerPath(call.Info.WithResponseID(pathID, serverID))
	}
	if pathID != "" || call.Length == 0 {
		return nil // only a request that creates a response has an ID in its body
	}

	// Replace a signed previous_response_id in the body.
	if failure := c.readBody(nil); failure != nil {
		return failure
	}
	serverID, invalid := signing.verify(c.fields.Previous())
	body, whole := call.Body.Whole(call.Length)
	if !whole || invalid != nil {
		return nil // the body is forwarded as it is
	}
	return c.replaceAndScan(c.fields.WithPrevious(body, serverID))
}

// checkPrevious verifies the body's previous_response_id, and replaces it with the server's ID.
func (c *content) checkPrevious(signing *signingTransport) (hasPrevious bool, _ *protocol.Failure) {
	call := c.call

	// Read at least the start of a body that is too large for the buffer.
	nothingRead := func() bool { return call.Body.BytesRead == 0 }
	if failure := c.readBody(nothingRead); failure != nil {
		return false, failure
	}
	if c.unreadable != nil {
		return false, c.unreadable
	}
	signedID := c.fields.Previous()
	if err := c.fields.CheckReferences(); err != nil {
		return false, protocol.BadRequest(err)
	}

	// No ID was found so far. One in the unread rest of the body would reach the server unverified,
	// so make the scanner abort the upload if it finds one.
	if signedID == "" {
		c.fields.ForbidReferences()
		return false, nil
	}

	serverID, failure := signing.verify(signedID)
	if failure != nil {
		return false, failure
	}
	body, whole := call.Body.Whole(call.Length)
	if !whole {
		return false, c.notBuffered(call.Body, "a request that names a stored response")
	}
	return true, c.replaceAndScan(c.fields.WithPrevious(body, serverID))
}

// signingTransport signs the IDs in a response of the Responses API.
type signingTransport struct {
	gate *Gate
	call *request
	// signsOwnID is false if the response is not stored. Its own ID must then not be signed,
	// because the client may have chosen it.
	signsOwnID bool
}

// signer returns the signer for the request's key. Its Secret is empty until the node has joined
// its cluster.
func (t *signingTransport) signer() responses.Signer {
	secret := t.gate.pass
	if t.gate.cfg.ClusterID != nil {
		secret = t.gate.cfg.ClusterID()
	}
	return responses.Signer{Secret: secret, Key: t.call.KeyName}
}

// verify returns the server's ID for one that was signed for the request's key.
func (t *signingTransport) verify(signedID string) (string, *protocol.Failure) {
	signer := t.signer()
	if signer.Secret == "" {
		return "", protocol.Unavailable("this node has not joined its cluster yet")
	}
	serverID, err := signer.Verify(signedID)
	if err != nil {
		return "", &protocol.Failure{Status: http.StatusNotFound, Reason: err.Error()}
	}
	return serverID, nil
}

// RoundTrip implements http.RoundTripper.
func (t *signingTransport) RoundTrip(out *http.Request) (*http.Response, error) {
	out.Header.Del("Accept-Encoding") // the response is rewritten

	// Get the signer at its first use, because the node may join its cluster while the request
	// waits.
	signer := sync.OnceValue(t.signer)

	// A stream is signed event by event.
	t.call.rewriting.rewriteIDs = stream.Rewriting(
		func(data []byte) []byte { return signer().Event(data, t.signsOwnID) },
	)
	res, err := t.gate.RoundTrip(out)
	if err != nil {
		return res, err
	}
	if res.StatusCode != http.StatusOK || out.Method == http.MethodHead || isEventStream(res.Header) {
		return res, nil
	}

	// A document is signed as a whole.
	document, err := t.call.readResponse(res, t.gate.cfg.Limits.KeptBody)
	if err != nil {
		return nil, err
	}
	return withBody(res, signer().Response(document, t.signsOwnID)), nil
}
