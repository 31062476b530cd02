// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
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
	stored, _ := d.silences.Load(id)
	note, ok := stored.(silenceNote)
	if ok && d.cfg.Clock.Now().Sub(note.at) <= silenceTTL {
		return note.cause
	}
	return ""
}

// diagnoseSilence records why a member does not take part, if the outcome of a Hello shows a cause.
// A success without one clears the record. A failure without one leaves the last cause in place.
func (d *Discovery) diagnoseSilence(ctx context.Context, id string, reply *peerpb.HelloResponse, err error) {
	cause := d.causeInOutcome(ctx, id, reply, err)
	switch {
	case cause != "":
		d.silences.Store(id, silenceNote{cause: cause, at: d.cfg.Clock.Now()})
	case err == nil:
		d.silences.Delete(id)
	}
}

// causeInOutcome returns why a member does not take part, as far as the outcome of a Hello shows.
func (d *Discovery) causeInOutcome(ctx context.Context, id string, reply *peerpb.HelloResponse, err error) string {
	if err != nil {
		return causeOfSilence(id, d.AddressOf(raft.ServerID(id)), err)
	}
	// The member has responded, but this node may refuse it. Its own account of that comes first.
	if refused := d.checkNotStale(reply); refused != nil {
		if suspension := d.suspensionOf(ctx, id); suspension != "" {
			return suspension
		}
		return fmt.Sprintf("its responses are ignored: %v", refused)
	}
	// A member that responds to a Hello, but otherwise counts as silent, may be suspended.
	if !d.cfg.Answers(raft.ServerID(id)) {
		return d.suspensionOf(ctx, id)
	}
	return ""
}

// suspensionOf returns why a member is suspended, or empty if it is not. A suspended node still
// answers a Hello, so this sends a canvass, which it refuses with the reason.
func (d *Discovery) suspensionOf(ctx context.Context, id string) string {
	client, err := d.client(id)
	if err == nil {
		_, err = client.Canvass(ctx, &peerpb.CanvassRequest{})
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
