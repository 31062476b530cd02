// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"net/http"
	"strings"
	"sync"

	"github.com/hastate/hastate/gate/internal/reqinfo"
	"github.com/hastate/hastate/gate/internal/responses"
	"github.com/hastate/hastate/internal/servers"
)

// checkOwner keeps a key from the responses that a model server stores for other keys. It replaces the
// signed IDs in a request with the server's, and sets the transport that signs those in the response.
func (s *screening) checkOwner() *failure {
	x := s.x
	id, ok := x.ResponseID(s.r.Method)
	switch {
	case !ok || x.trusted() || x.keyName == "" || x.stored != nil || s.r.Method == http.MethodOptions:
		return nil
	case !s.cfg.APIKeys.file.HasOther(x.keyName) || s.storesNothing():
		return s.unsign(id)
	case s.r.Header.Get("Upgrade") != "":
		return &failure{status: http.StatusUpgradeRequired, reason: "with client keys, the Responses API is available only over HTTP, not WebSocket"}
	}
	signs := &signingTransport{gate: s.Gate, x: x, stored: true}
	if id != "" {
		serverID, f := signs.verify(id)
		if f != nil {
			return f
		}
		x.setServerPath(s.r.Method, x.WithResponseID(id, serverID))
	} else if x.length != 0 {
		previous, f := s.checkPrevious(signs)
		if signs.stored = !s.fields.StoreOff(); f != nil || !signs.stored && !previous {
			return f
		}
	}
	x.transport = signs
	return nil
}

// storesNothing reports whether the servers of the request's group are known to keep no responses.
func (s *screening) storesNothing() bool {
	if b := s.local[s.x.Group]; b != nil && servers.Of(b.Kind).StoresNothing {
		return true
	}
	return s.pools[s.x.Group] != nil && !s.mayStore(s.x.Group)
}

// unsign is checkOwner where there is nothing to protect. It refuses nothing and signs nothing, but still
// understands the IDs that were signed while there was. id is that in the path.
func (s *screening) unsign(id string) *failure {
	x, signs := s.x, &signingTransport{gate: s.Gate, x: s.x}
	if serverID, invalid := signs.verify(id); invalid == nil {
		x.setServerPath(s.r.Method, x.WithResponseID(id, serverID))
	}
	if id != "" || x.length == 0 {
		return nil
	} else if f := s.readBody(nil); f != nil {
		return f
	}
	serverID, invalid := signs.verify(s.fields.Previous())
	if data, whole := x.body.whole(x.length); whole && invalid == nil {
		x.replaceBody(wholeBody(s.fields.WithPrevious(data, serverID), &s.kept))
	}
	return nil
}

// checkPrevious verifies the body's previous_response_id, and reports whether it has one.
func (s *screening) checkPrevious(signs *signingTransport) (bool, *failure) {
	x := s.x
	if f := s.readBody(func() bool { return x.body.read == 0 }); f != nil {
		return false, f
	} else if s.unreadable != nil {
		return false, s.unreadable
	}
	id := s.fields.Previous()
	if err := s.fields.CheckReferences(); err != nil {
		return false, badRequest(err)
	} else if id == "" {
		s.fields.ForbidReferences()
		return false, nil
	}
	serverID, f := signs.verify(id)
	if f != nil {
		return false, f
	}
	data, whole := x.body.whole(x.length)
	if !whole {
		return false, s.notBuffered(x.body, "a request that names a stored response")
	}
	x.replaceBody(wholeBody(s.fields.WithPrevious(data, serverID), &s.kept))
	return true, nil
}

// setServerPath sends a request to another path than its client wrote.
func (x *exchange) setServerPath(method, path string) {
	model := x.ModelName
	x.Info, x.pathChanged = reqinfo.New(method, path, x.length != 0), true
	x.ModelName = model
}

// signingTransport signs the IDs in a response of the Responses API.
type signingTransport struct {
	gate *Gate
	x    *exchange
	// stored is false if the response's own ID must not be signed, because the client may have chosen it.
	stored bool
}

func (t *signingTransport) signer() responses.Signer {
	secret := t.gate.pass
	if t.gate.cfg.ClusterID != nil {
		secret = t.gate.cfg.ClusterID()
	}
	return responses.Signer{Secret: secret, Key: t.x.keyName}
}

func (t *signingTransport) verify(id string) (string, *failure) {
	signer := t.signer()
	if signer.Secret == "" {
		return "", failureIf(true, "this node has not joined its cluster yet")
	}
	serverID, err := signer.Verify(id)
	if err != nil {
		return "", &failure{status: http.StatusNotFound, reason: err.Error()}
	}
	return serverID, nil
}

// RoundTrip implements http.RoundTripper.
func (t *signingTransport) RoundTrip(out *http.Request) (*http.Response, error) {
	out.Header.Del("Accept-Encoding")
	signer, limit := sync.OnceValue(t.signer), t.gate.cfg.Limits.KeptBody // the node may join its cluster while the request waits
	t.x.rewriteIDs = rewriting(func(data []byte) []byte { return signer().Event(data, t.stored) })
	res, err := t.gate.RoundTrip(out)
	if err != nil || res.StatusCode != http.StatusOK || out.Method == http.MethodHead || strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream") {
		return res, err
	}
	data, err := t.x.readResponse(res, limit)
	if err != nil {
		return nil, err
	}
	return withBody(res, signer().Response(data, t.stored)), nil
}
