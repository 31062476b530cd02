// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
)

// A guest is an application gate, as a member's gate sees it. Its pass lets it ask for reports and name
// the server of a request. Everything else about the request is checked like a client's: see guest_checks.go.
const (
	// headerPrefix is the path prefix that the guest has stripped, and headerAlias the model that it has
	// renamed. The member needs both to find the same route.
	headerPrefix, headerAlias = "X-Ha-Prefix", "X-Ha-Alias"
	// headerRelay asks a member to serve a request as its own client's. Its value is relayRequest or a
	// step of the response store.
	headerRelay, relayRequest = "X-Ha-Relay", "request"
	// refusedClient marks a response that is meant for the guest's client, such as 401.
	refusedClient = "client"

	// guestPrefix starts a guest's pass, and its name among gates. No node ID contains a slash.
	guestPrefix = "guest/"
	// maxGuestText bounds the names that a guest chooses.
	maxGuestText = 64
)

// guest is what a request from an application gate says about itself. Only certificate is verified.
type guest struct {
	certificate string
	// name identifies the process among the gates that share a server.
	name string
	// group is the one that the guest's routes have selected.
	group, alias, relay string
	// refusal is set if the pass is not accepted.
	refusal *failure
	// support is set for a request that a gate needs in order to serve another: see isSupport.
	support bool
}

// guestPass derives a guest's pass from a member's, which it does not reveal.
func guestPass(pass, certificate string, expires int64) string {
	claim := guestPrefix + certificate + "/" + strconv.FormatInt(expires, 10) + "/"
	mac := hmac.New(sha256.New, []byte(pass))
	mac.Write([]byte(claim))
	return claim + hex.EncodeToString(mac.Sum(nil))
}

// guestOf returns nil unless r has a guest's pass. It restores the path that the guest's client asked for.
func guestOf(c *Config, ownPass string, r *http.Request) *guest {
	pass := r.Header.Get(headerPass)
	claim, ok := strings.CutPrefix(pass, guestPrefix)
	if !ok {
		return nil
	}
	certificate, rest, _ := strings.Cut(claim, "/")
	text, _, _ := strings.Cut(rest, "/")
	expires, _ := strconv.ParseInt(text, 10, 64)
	h := r.Header
	v := &guest{certificate: certificate, group: h.Get(headerGroup), alias: h.Get(headerAlias), relay: h.Get(headerRelay)}
	v.name = guestPrefix + certificate + "/" + shorten(h.Get(headerOrigin))
	switch {
	case !hmac.Equal([]byte(pass), []byte(guestPass(ownPass, certificate, expires))):
		v.refusal = refuseAs(refusedPass, "node "+c.Node+" has restarted since the application gate got its pass")
	case time.Now().Unix() > expires: // after a long sleep, the next table has a new one
		v.refusal = refuseAs(refusedPass, "the application gate's pass has expired: check its certificate and its log")
	case c.Revoked != nil && c.Revoked(certificate):
		v.refusal = &failure{status: http.StatusForbidden, final: true, reason: "the application gate's certificate " + certificate + " is revoked"}
	}
	if prefix := strings.TrimSuffix(h.Get(headerPrefix), "/"); strings.HasPrefix(prefix, "/") {
		if r.URL.Path = prefix + r.URL.Path; r.URL.RawPath != "" {
			r.URL.RawPath = (&url.URL{Path: prefix}).EscapedPath() + r.URL.RawPath
		}
	}
	return v
}

func shorten(text string) string { return text[:min(len(text), maxGuestText)] }

// trusted reports whether a member's gate has sent the request, and so has checked it.
func (x *exchange) trusted() bool { return x.peer && x.guest == nil }

// serveGuest serves a guest's request for a report or about a drain, and reports whether r is one.
func (g *Gate) serveGuest(w http.ResponseWriter, r *http.Request, v *guest) bool {
	if v == nil || v.refusal != nil {
		return false
	}
	if movable := r.Header.Get(headerDrain); movable != "" {
		n, _ := strconv.Atoi(movable)
		_, _ = w.Write([]byte(g.guestDrains.poll(attempts.Server{Group: v.group, Node: v.name}, n))) // the guest asks again
		return true
	} else if r.Header.Get(headerReport) == "" {
		return false
	}
	r.Header.Set(headerPass, g.pass)
	r.Header.Set(headerOrigin, v.name)
	return g.serveReport(w, r)
}

// guestDrains is where a drain leaves its questions for guests. It cannot call them, so they poll.
type guestDrains struct {
	mu sync.Mutex
	// byGuest has a guest's name in Node.
	byGuest map[attempts.Server]*guestDrain
}

type guestDrain struct {
	// asked is when the drain last asked for each action.
	asked map[string]time.Time
	// movable is the guest's latest answer.
	movable int
}

// action returns the strongest action that the drain still asks for, or "".
func (d *guestDrain) action() string {
	for _, action := range []string{drainMove, drainMoveAtRisk, drainCount} {
		if d != nil && time.Since(d.asked[action]) < 2*guestDrainPoll {
			return action
		}
	}
	return ""
}

// ask returns how many streams the guest could move when it last polled.
func (s *guestDrains) ask(key attempts.Server, action string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byGuest[key].action() == "" {
		current := map[attempts.Server]*guestDrain{key: {asked: map[string]time.Time{}}}
		for other, d := range s.byGuest {
			if d.action() != "" {
				current[other] = d
			}
		}
		s.byGuest = current
	}
	s.byGuest[key].asked[action] = time.Now()
	return s.byGuest[key].movable
}

// poll records a guest's answer, and returns what the drain asks of it.
func (s *guestDrains) poll(key attempts.Server, movable int) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if d := s.byGuest[key]; d != nil {
		d.movable = movable
	}
	return s.byGuest[key].action()
}
