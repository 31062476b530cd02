// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"net/http"
	"strings"
	"sync"

	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/reqinfo"
	"github.com/hastate/hastate/gate/internal/responses"
	"github.com/hastate/hastate/gate/internal/stream"
	"github.com/hastate/hastate/internal/servers"
)

// checkOwner keeps a key from the responses that a model server stores for other keys. It replaces
// the signed IDs in a request with the server's, and sets the transport that signs those in the
// response.
func (s *checker) checkOwner() *protocol.Failure {
	x := s.x
	id, ok := x.Info.ResponseID(s.r.Method)
	switch {
	case !ok || x.KeyName == "" || x.stored != nil || s.r.Method == http.MethodOptions:
		return nil
	case !s.cfg.APIKeys.file.HasOther(x.KeyName) || s.storesNothing():
		return s.unsign(id)
	case s.r.Header.Get("Upgrade") != "":
		return &protocol.Failure{
			Status: http.StatusUpgradeRequired,
			Reason: "with client keys, the Responses API is available only over HTTP, not WebSocket",
		}
	}
	signs := &signingTransport{gate: s.Gate, x: x, stored: true}
	if id != "" {
		serverID, f := signs.verify(id)
		if f != nil {
			return f
		}
		x.setServerPath(s.r.Method, x.Info.WithResponseID(id, serverID))
	} else if x.Length != 0 {
		previous, f := s.checkPrevious(signs)
		signs.stored = !s.fields.StoreOff()
		if f != nil || !signs.stored && !previous {
			return f
		}
	}
	x.transport = signs
	return nil
}

// storesNothing reports whether the servers of the request's group are known to keep no responses.
func (s *checker) storesNothing() bool {
	if b := s.server.Server(s.x.Group); b != nil && servers.Of(b.Kind).StoresNothing {
		return true
	}
	return !s.client.MayStore(s.x.Group)
}

// unsign is checkOwner where there is nothing to protect. It refuses nothing and signs nothing, but
// still understands the IDs that were signed while there was. id is that in the path.
func (s *checker) unsign(id string) *protocol.Failure {
	x := s.x
	signs := &signingTransport{gate: s.Gate, x: s.x}
	if serverID, invalid := signs.verify(id); invalid == nil {
		x.setServerPath(s.r.Method, x.Info.WithResponseID(id, serverID))
	}
	if id != "" || x.Length == 0 {
		return nil
	}
	if f := s.readBody(nil); f != nil {
		return f
	}
	serverID, invalid := signs.verify(s.fields.Previous())
	if data, whole := x.Body.Whole(x.Length); whole && invalid == nil {
		return s.replaceAndScan(s.fields.WithPrevious(data, serverID))
	}
	return nil
}

// checkPrevious verifies the body's previous_response_id, and reports whether it has one.
func (s *checker) checkPrevious(signs *signingTransport) (bool, *protocol.Failure) {
	x := s.x
	if f := s.readBody(func() bool { return x.Body.BytesRead == 0 }); f != nil {
		return false, f
	}
	if s.unreadable != nil {
		return false, s.unreadable
	}
	id := s.fields.Previous()
	if err := s.fields.CheckReferences(); err != nil {
		return false, protocol.BadRequest(err)
	}
	if id == "" {
		s.fields.ForbidReferences()
		return false, nil
	}
	serverID, f := signs.verify(id)
	if f != nil {
		return false, f
	}
	data, whole := x.Body.Whole(x.Length)
	if !whole {
		return false, s.notBuffered(x.Body, "a request that names a stored response")
	}
	return true, s.replaceAndScan(s.fields.WithPrevious(data, serverID))
}

// setServerPath sends a request to another path than its client wrote.
func (x *request) setServerPath(method, path string) {
	model := x.Info.ModelName
	x.Info = reqinfo.New(method, path, x.Length != 0)
	x.pathChanged = true
	x.Info.ModelName = model
}

// signingTransport signs the IDs in a response of the Responses API.
type signingTransport struct {
	gate *Gate
	x    *request
	// stored is false if the response's own ID must not be signed, because the client may have
	// chosen it.
	stored bool
}

func (t *signingTransport) signer() responses.Signer {
	secret := t.gate.pass
	if t.gate.cfg.ClusterID != nil {
		secret = t.gate.cfg.ClusterID()
	}
	return responses.Signer{Secret: secret, Key: t.x.KeyName}
}

func (t *signingTransport) verify(id string) (string, *protocol.Failure) {
	signer := t.signer()
	if signer.Secret == "" {
		return "", protocol.UnavailableIf(true, "this node has not joined its cluster yet")
	}
	serverID, err := signer.Verify(id)
	if err != nil {
		return "", &protocol.Failure{Status: http.StatusNotFound, Reason: err.Error()}
	}
	return serverID, nil
}

// RoundTrip implements http.RoundTripper.
func (t *signingTransport) RoundTrip(out *http.Request) (*http.Response, error) {
	out.Header.Del("Accept-Encoding")
	// The node may join its cluster while the request waits.
	signer := sync.OnceValue(t.signer)
	limit := t.gate.cfg.Limits.KeptBody
	t.x.rewriteIDs = stream.Rewriting(func(data []byte) []byte { return signer().Event(data, t.stored) })
	res, err := t.gate.RoundTrip(out)
	if err != nil ||
		res.StatusCode != http.StatusOK ||
		out.Method == http.MethodHead ||
		strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream") {
		return res, err
	}
	data, err := t.x.readResponse(res, limit)
	if err != nil {
		return nil, err
	}
	return withBody(res, signer().Response(data, t.stored)), nil
}
