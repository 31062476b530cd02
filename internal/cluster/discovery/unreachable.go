// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// silenceTTL is how long a cause is reported after it was last seen. It bridges the attempts that
// fail without one, such as on a connection that was just closed for that cause.
const silenceTTL = 5 * ExchangeInterval

// silences has a silenceNote for each member that does not answer for a known cause, by node ID.
type silences struct{ sync.Map }

type silenceNote struct {
	cause string
	at    clock.Instant
}

// gRPC passes these errors on as text only. wrongNodeError is part of the protocol: see
// transport.CheckIncoming.
var (
	wrongNodeError = regexp.MustCompile(`this is (\S+), not \S+: correct the address that `)
	tlsError       = regexp.MustCompile(`(remote error: )?\b(tls|x509): .*[^"\\]`)
)

// SilenceCause is the last known cause of a member not answering, or empty.
func (d *Discovery) SilenceCause(id string) string {
	v, _ := d.silences.Load(id)
	if s, ok := v.(silenceNote); ok && d.cfg.Clock.Now().Sub(s.at) <= silenceTTL {
		return s.cause
	}
	return ""
}

// diagnoseSilence records what the outcome of a Hello shows about a member.
func (d *Discovery) diagnoseSilence(ctx context.Context, id string, reply *pb.HelloResponse, err error) {
	cause := ""
	if err != nil {
		cause = causeOfSilence(id, d.AddressOf(raft.ServerID(id)), err)
	} else if refused := d.checkReturned(reply); refused != nil {
		cause = cmp.Or(d.suspensionOf(ctx, id), fmt.Sprintf("its responses are ignored: %v", refused))
	} else if !d.cfg.Answers(raft.ServerID(id)) {
		cause = d.suspensionOf(ctx, id)
	}
	if cause != "" {
		d.silences.Store(id, silenceNote{cause, d.cfg.Clock.Now()})
	} else if err == nil {
		d.silences.Delete(id)
	}
}

// suspensionOf asks a member why it is suspended: such a node answers a Hello, but refuses a
// canvass.
func (d *Discovery) suspensionOf(ctx context.Context, id string) string {
	client, err := d.client(id)
	if err == nil {
		_, err = client.Canvass(ctx, &pb.CanvassRequest{})
	}
	return causeOfSilence(id, d.AddressOf(raft.ServerID(id)), err)
}

// causeOfSilence explains the error of a request to a member. It is empty for no error, a refused
// connection, a timeout and the like.
func causeOfSilence(id, address string, err error) string {
	text := remoteText(err)
	if strings.HasPrefix(text, "node "+id+" is suspended") {
		return fmt.Sprintf("%.1024s", text)
	}
	if match := wrongNodeError.FindStringSubmatch(text); match != nil {
		return fmt.Sprintf(
			"%s answers as node %.64s: wait for DNS to update, or fix the DNS record or the --advertise address of %s",
			address, match[1], id,
		)
	}
	if match := tlsError.FindString(text); match != "" {
		return fmt.Sprintf("the TLS handshake failed (%.512s): check the certificates and CA files of both nodes",
			strings.ReplaceAll(match, `\"`, `"`))
	}
	return ""
}
