// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// hasPass reports whether a request carries this gate's own pass, which only members know.
func (g *Gate) hasPass(r *http.Request) bool {
	return subtle.ConstantTimeCompare([]byte(r.Header.Get(protocol.HeaderPass)), []byte(g.pass)) == 1
}

// calledEndpoint returns the header of the first of the protocol.Endpoints that r names and that
// its sender may call, or "".
func (g *Gate) calledEndpoint(r *http.Request, app *appRequest) string {
	fromAcceptedApp := app != nil && app.refusal == nil
	for _, endpoint := range &protocol.Endpoints {
		// This runs for every request, and the map lookup is cheaper than Get.
		if r.Header[endpoint.Header] == nil || r.Header.Get(endpoint.Header) == "" {
			continue
		}
		if g.hasPass(r) || (endpoint.ForApps && fromAcceptedApp) {
			return endpoint.Header
		}
	}
	return ""
}

// serveEndpoint serves a gate's call of one of the protocol.Endpoints, and reports whether r is
// one. It ignores a failed write, after which the sender asks again.
func (g *Gate) serveEndpoint(w http.ResponseWriter, r *http.Request, app *appRequest) bool {
	endpoint := g.calledEndpoint(r, app)
	if endpoint == "" {
		return false
	}
	value := r.Header.Get(endpoint)
	group := r.Header.Get(protocol.HeaderGroup)
	sender := r.Header.Get(protocol.HeaderOrigin)
	if app != nil {
		sender = app.name
	}

	switch endpoint {
	case protocol.HeaderWarming:
		g.server.ServeWarming(w, r)

	case protocol.HeaderReport:
		report := g.server.Server(group).ReportTo(sender)
		_ = json.NewEncoder(w).Encode(report)

	case protocol.HeaderDrain:
		if app != nil {
			// An application gate says how many streams it can move, and asks whether to do so.
			movable, _ := strconv.Atoi(value)
			_, _ = io.WriteString(w, g.server.PollDrain(group, sender, movable))
		} else {
			// A draining member asks this gate to count or move its streams there.
			draining := attempts.Server{Group: group, Node: sender}
			actions := g.shared.Attempts.Raise(draining, g.shared.DrainEvent(group, value))
			w.Header().Set(protocol.HeaderDrain, strconv.Itoa(actions.Movable()))
		}

	case protocol.HeaderKeyName:
		g.serveKeyName(w, r)

	case protocol.HeaderTurns:
		g.server.Server(group).ServeTurns(w, r)

	case protocol.HeaderComparison:
		g.server.Server(group).NoteComparison(protocol.ReadComparison(value))

	case protocol.HeaderSuspect:
		// Another gate shares what it knows about a request that may crash servers.
		record := attempts.DecodeSuspect(value, time.Now())
		g.shared.Suspects.Put(record, time.Now())

	default: // protocol.HeaderAddressClients
		if g.cfg.VirtualAddress == nil {
			return false // a gate without a virtual address does not have this endpoint
		}
		fromPredecessor := sender == g.cfg.Node // in a reload
		if err := g.cfg.VirtualAddress.Receive(r.Body, fromPredecessor); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
	}
	return true
}

// sendClients implements vip.Send: it calls a node's endpoint for the clients of the virtual
// address. This node's own name stands for the process that replaces this one.
func (g *Gate) sendClients(ctx context.Context, node string, message []byte) error {
	if node == g.cfg.Node {
		node += protocol.SuccessorSuffix
	}
	channel := g.shared.Peers.Endpoint(node, g.cfg.Group, protocol.HeaderAddressClients, "1")
	status, body, err := channel.Do(ctx, upstream.DialTimeout, http.MethodPost, "/", message)
	if err != nil {
		return err
	}
	if status != http.StatusOK {
		return fmt.Errorf("status %d: %s", status, body)
	}
	return nil
}
