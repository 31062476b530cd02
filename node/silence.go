// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// silenceTTL is how long a cause is reported after it was last seen. It bridges the attempts that
// fail without one, such as on a connection that was just closed for that cause.
const silenceTTL = 5 * exchangeInterval

// silences has a silenceNote for each member that does not answer for a known cause, by node ID.
type silences struct{ sync.Map }

type silenceNote struct {
	cause string
	at    clock.Instant
}

// gRPC passes these errors on as text only. wrongNodeError is part of the protocol: see transport.CheckIncoming.
var (
	wrongNodeError = regexp.MustCompile(`this is (\S+), not \S+: correct the address that `)
	tlsError       = regexp.MustCompile(`(remote error: )?\b(tls|x509): .*[^"\\]`)
)

// silenceCause is the last known cause of a member not answering, or empty.
func (n *Node) silenceCause(id string) string {
	v, _ := n.silences.Load(id)
	if s, ok := v.(silenceNote); ok && n.cfg.Clock.Now().Sub(s.at) <= silenceTTL {
		return s.cause
	}
	return ""
}

// diagnoseSilence records what the outcome of a Hello shows about a member.
func (n *Node) diagnoseSilence(ctx context.Context, id string, reply *pb.HelloResponse, err error) {
	cause := ""
	if err != nil {
		cause = causeOfSilence(id, n.addressOf(raft.ServerID(id)), err)
	} else if refused := n.checkReturned(reply); refused != nil {
		cause = cmp.Or(n.suspensionOf(ctx, id), fmt.Sprintf("its responses are ignored: %v", refused))
	} else if !n.members.Answers(raft.ServerID(id)) {
		cause = n.suspensionOf(ctx, id)
	}
	if cause != "" {
		n.silences.Store(id, silenceNote{cause, n.cfg.Clock.Now()})
	} else if err == nil {
		n.silences.Delete(id)
	}
}

// suspensionOf asks a member why it is suspended: such a node answers a Hello, but refuses a canvass.
func (n *Node) suspensionOf(ctx context.Context, id string) string {
	client, err := n.peers.client(id)
	if err == nil {
		_, err = client.Canvass(ctx, &pb.CanvassRequest{})
	}
	return causeOfSilence(id, n.addressOf(raft.ServerID(id)), err)
}

// causeOfSilence explains the error of a request to a member. It is empty for no error, a refused
// connection, a timeout and the like.
func causeOfSilence(id, address string, err error) string {
	text := remoteText(err)
	if strings.HasPrefix(text, "node "+id+" is suspended") {
		return fmt.Sprintf("%.1024s", text)
	}
	if match := wrongNodeError.FindStringSubmatch(text); match != nil {
		return fmt.Sprintf("%s answers as node %.64s: wait for DNS to update, or fix the DNS record or the --advertise address of %s", address, match[1], id)
	}
	if match := tlsError.FindString(text); match != "" {
		return fmt.Sprintf("the TLS handshake failed (%.512s): check the certificates and CA files of both nodes", strings.ReplaceAll(match, `\"`, `"`))
	}
	return ""
}
