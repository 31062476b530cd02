// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"

	"github.com/hastate/hastate/internal/base/turn"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// primaryTurns are the requests that the primary of one epoch runs once for each key.
type primaryTurns struct {
	epoch    uint64
	patterns turn.Patterns
}

// prepareTurn makes a request repeatable if its primary runs it as a turn, and gives it a key unless
// the client has. It must know that before it sends the request, because a lost server cannot be asked.
func (g *Gate) prepareTurn(call *call, dest target, req *http.Request) *protocol.Failure {
	wasTurn := call.isTurn.Load()
	isPlainRequest := !call.GRPC && req.Header.Get("Upgrade") == ""
	mayBeTurn := dest.epoch != 0 && isPlainRequest && namesItself(g.cfg.Cluster.KindName(call.Group))
	if !wasTurn && !mayBeTurn {
		return nil
	}
	patterns, err := g.turnsOf(req.Context(), call.Group, dest)
	if err != nil {
		return protocol.Unavailable("cannot ask the primary for its turns: " + err.Error())
	}

	if !patterns.Match(req.Method, call.Info.ServerPath) {
		if wasTurn {
			// This server would not look for the record of an earlier attempt.
			const reason = "the primary has changed, and the new one does not run this request as a turn"
			return &protocol.Failure{Status: http.StatusBadGateway, Final: true, Reason: reason}
		}
		return nil
	}
	if !wasTurn {
		call.beginTurn(req.Header)
	}
	if call.turnKey != "" {
		req.Header.Set(turn.HeaderKey, call.turnKey)
	}
	return nil
}

// namesItself reports whether a group's kind is a name that an InstanceService has given itself.
func namesItself(kind string) bool {
	isPlain := kind == "" || kind == "http" || kind == "tcp" || kind == "grpc-health"
	return !isPlain && kinds.Of(kind).Generic
}

// IsTurn reports whether a request was sent to a primary that runs it as a turn.
func IsTurn(request *exchange.Exchange) bool {
	call := callOf(request)
	return call != nil && call.isTurn.Load()
}

// beginTurn notes that a request with these headers is a turn.
func (c *call) beginTurn(header http.Header) {
	if turn.Key(header) == "" {
		c.turnKey = turn.GateKeyPrefix + rand.Text()
	}
	c.isTurn.Store(true)

	// A turn is repeated as it is. To continue its stream would be another request.
	c.mu.Lock()
	defer c.mu.Unlock()
	c.resendAllowed = false
}

// turnsOf returns the turns of a primary. It asks once in each epoch.
func (g *Gate) turnsOf(ctx context.Context, group string, dest target) (patterns turn.Patterns, err error) {
	cached, _ := g.turns.Load(group)
	if known, ok := cached.(primaryTurns); ok && known.epoch == dest.epoch {
		return known.patterns, nil
	}
	if dest.local != nil {
		patterns, err = dest.local.AskTurns(ctx)
	} else {
		patterns, err = g.askGateForTurns(ctx, group, dest.node)
	}
	if err == nil {
		g.turns.Store(group, primaryTurns{epoch: dest.epoch, patterns: patterns})
	}
	return patterns, err
}

func (g *Gate) askGateForTurns(ctx context.Context, group, node string) (turn.Patterns, error) {
	channel := g.cfg.Peers.Endpoint(node, group, protocol.HeaderTurns, "1")
	res, _, err := channel.Send(ctx, protocol.PollTimeout, http.MethodGet, "/", nil)
	if err != nil {
		return nil, err
	}
	// A gate that lacks the endpoint refuses the request in another way, and has no turns.
	failure := protocol.ReadFailure(res.Header)
	if failure.Refusal == protocol.RefusedTurns || failure.Refusal == protocol.RefusedPass {
		return nil, errors.New(failure.Reason)
	}
	return res.Header.Values(protocol.HeaderTurns), nil
}

// screenTurn fails the attempt of a turn that its server could not finish, or whose response is cut
// before the client has any of it.
func (g *Gate) screenTurn(call *call, res *http.Response) *protocol.Failure {
	if res.Header.Get(turn.HeaderRepeat) != "" {
		reason := "the primary could not finish the turn: " + statusWithReason(res)
		return &protocol.Failure{Status: http.StatusBadGateway, Started: true, Reason: reason}
	}
	if err := g.readAhead(call, res); err != nil {
		return upstream.Failure(err)
	}
	return nil
}
