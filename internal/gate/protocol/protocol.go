// SPDX-License-Identifier: Apache-2.0

// Package protocol defines what gates say to each other: headers, endpoints, passes and failures.
// During an upgrade, gates of two releases work together, so both must understand each name and value.
package protocol

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"net/http"
	"strconv"
	"time"
)

// The headers of requests.
const (
	// HeaderPass is the receiver's secret, or an AppPass.
	HeaderPass = "X-Ha-Pass"
	// HeaderGroup is the group. Clients may set it, and servers see it.
	HeaderGroup = "X-Ha-Group"
	// HeaderModel is a client's choice of a model, like the name in a base URL.
	HeaderModel = "X-Ha-Model"
	// HeaderClient is the name of the client's key. Servers see it.
	HeaderClient = "X-Ha-Client"
	// HeaderRequestID is the ID of all attempts. vLLM would derive the response's ID from X-Request-Id.
	HeaderRequestID = "X-Ha-Request-Id"
	// HeaderOrigin is the sender, which a drain may ask to move the stream.
	HeaderOrigin = "X-Ha-Origin"
	// HeaderBalance is a Placement.
	HeaderBalance = "X-Ha-Balance"
	// HeaderLastTry says that the sender cannot repeat the request.
	HeaderLastTry = "X-Ha-Last-Try"
	// HeaderDigest is a Digest.
	HeaderDigest = "X-Ha-Request"
	// HeaderRewriteHost has the receiver send the server its own address as Host.
	HeaderRewriteHost = "X-Ha-Rewrite-Host"
	// HeaderWarm says that the route warms standbys.
	HeaderWarm = "X-Ha-Warm"
	// HeaderCheck marks a gate's own health check, which goes to the path that the server has for that.
	HeaderCheck = "X-Ha-Check"
	// HeaderExamine asks for an Examination of the server, for the fields in the body.
	HeaderExamine = "X-Ha-Examine"
)

// The headers that only an application gate's requests have.
const (
	// HeaderPrefix is the path prefix that it has stripped.
	HeaderPrefix = "X-Ha-Prefix"
	// HeaderAlias is the model that it has renamed.
	HeaderAlias = "X-Ha-Alias"
	// HeaderRelay is RelayRequest, or a step of the response store.
	HeaderRelay = "X-Ha-Relay"
	// HeaderPrefilled counts the input tokens that an earlier server has generated.
	HeaderPrefilled = "X-Ha-Prefilled"
	// HeaderCounted lists the limits that it has applied: CountedKey and CountedClient.
	HeaderCounted = "X-Ha-Counted"
)

// The headers of both requests and responses.
const (
	// HeaderEpoch is the primary's epoch. Without it, any ready server will do.
	HeaderEpoch = "X-Ha-Epoch"
	// HeaderFallback is the kind of fallback target.
	HeaderFallback = "X-Ha-Fallback"
)

// The headers of responses.
const (
	// HeaderOutcome says that there is no response from the server.
	HeaderOutcome = "X-Ha-Outcome"
	// HeaderFailure is Failure.Kind.
	HeaderFailure = "X-Ha-Failure"
	// HeaderReason is Failure.Reason.
	HeaderReason = "X-Ha-Reason"
	// HeaderRefusal is Failure.Refusal.
	HeaderRefusal = "X-Ha-Refusal"
	// HeaderServer is the node that began a balanced response.
	HeaderServer = "X-Ha-Server"
	// HeaderModelVersion is NAME:VERSION of the model on the server that began the response.
	HeaderModelVersion = "X-Ha-Model-Version"
	// HeaderLoad counts the server's requests, and how many of them are the receiver's.
	HeaderLoad = "X-Ha-Load"
)

// The headers that select one of the Endpoints.
const (
	// HeaderWarming runs the body's prompt on the receiver's standby. It has the sender's epoch.
	HeaderWarming = "X-Ha-Warming"
	// HeaderDrain has a drain action for the receiver's streams. An application gate sends the number
	// of its movable streams instead, and gets the action in return.
	HeaderDrain = "X-Ha-Drain"
	// HeaderReport returns a balance.Report.
	HeaderReport = "X-Ha-Report"
	// HeaderAddressClients takes the sender's connections to the virtual address.
	HeaderAddressClients = "X-Ha-Address-Clients"
	// HeaderSuspect stores the attempts.SuspectRecord of a request that has crashed a server.
	HeaderSuspect = "X-Ha-Suspect"
	// HeaderComparison is a Comparison.
	HeaderComparison = "X-Ha-Comparison"
	// HeaderKeyName has a client's API keys, one in each value. It returns the name of the first valid
	// one, or nothing.
	HeaderKeyName = "X-Ha-Key-Name"
	// HeaderTurns returns the turn.Patterns of the receiver's server, one in each value.
	HeaderTurns = "X-Ha-Turns"
)

// Some agents retry a failed stream only if it has HeaderPublicID. HeaderShouldRetry overrides the
// retry rules of the OpenAI and Anthropic SDKs.
const HeaderPublicID, HeaderShouldRetry = "X-Request-Id", "X-Should-Retry"

// Endpoint is a request that a gate serves itself, at any path.
type Endpoint struct {
	// Header selects the endpoint.
	Header string
	// ForApps is set if application gates may call it too.
	ForApps bool
}

// Endpoints lists them in the order in which they are matched.
var Endpoints = [...]Endpoint{
	{Header: HeaderWarming},
	{Header: HeaderDrain, ForApps: true},
	{Header: HeaderReport, ForApps: true},
	{Header: HeaderAddressClients},
	{Header: HeaderSuspect},
	{Header: HeaderComparison, ForApps: true},
	{Header: HeaderKeyName, ForApps: true},
	{Header: HeaderTurns, ForApps: true},
}

// The values of HeaderOutcome, HeaderRefusal, HeaderDrain, HeaderRelay and HeaderCounted.
const (
	OutcomeNotStarted = "not-started" // the server has seen nothing of the request
	OutcomeUnknown    = "unknown"     // the server may have run some of it

	RefusedFull    = "full"     // the server has no room for a balanced request
	RefusedPass    = "pass"     // the request did not have the receiver's pass
	RefusedClient  = "client"   // the response is meant for the application gate's client, such as 401
	RefusedSuspect = "suspect?" // the request is confined after crashes; its record follows
	RefusedTurns   = "turns"    // the server has not said which requests are turns

	// Move no streams, all, or those that may not stay movable.
	DrainCount, DrainMove, DrainMoveAtRisk = "count", "move", "move-at-risk"

	RelayRequest = "request" // the member serves the request as its own client's

	CountedKey    = "key"    // those of the API key
	CountedClient = "client" // the client limits of the route
)

const (
	// NoEpoch in HeaderEpoch keeps a gate from forwarding the call of an endpoint to its server, as one
	// without a virtual address would do with HeaderAddressClients.
	NoEpoch = "18446744073709551615"
	// DrainedEvent is a comment in a stream, and says that the drain timeout cuts the stream. The
	// client's gate removes it.
	DrainedEvent = ": drained\n\n"
	// AppPrefix starts an application gate's pass, and its name among gates. No node ID contains a
	// slash.
	AppPrefix = "guest/"
	// MoveGrace lets short responses finish before a drain moves the others. A drain then asks at
	// each MovePoll.
	MoveGrace, MovePoll = 500 * time.Millisecond, 100 * time.Millisecond
	// After ReportTimeout, a gate that owes a report counts as lost. PollTimeout allows for a new
	// connection over a slow link.
	ReportTimeout, PollTimeout = time.Second, 3 * time.Second
	// AppDrainPoll is how often an application gate asks a primary that has its requests whether it
	// drains.
	AppDrainPoll = 200 * time.Millisecond
)

// AppPass derives an application gate's pass from a member's, which it does not reveal.
func AppPass(pass, certificate string, expires int64) string {
	claim := AppPrefix + certificate + "/" + strconv.FormatInt(expires, 10) + "/"
	mac := hmac.New(sha256.New, []byte(pass))
	mac.Write([]byte(claim))
	return claim + hex.EncodeToString(mac.Sum(nil))
}

// ProcessID derives a name for a member's process from its pass, which it does not reveal.
func ProcessID(pass string) string {
	mac := hmac.New(sha256.New, []byte(pass))
	mac.Write([]byte("process"))
	return hex.EncodeToString(mac.Sum(nil)[:8])
}

// IsGateHeader reports whether a header belongs to the gates.
func IsGateHeader(name string) bool { return HasNamePrefix(name, "x-ha-") }

// HasNamePrefix ignores case and treats '_' as '-', as servers do that pass headers on as
// variables. prefix is in lowercase.
func HasNamePrefix(name, prefix string) bool {
	if len(name) < len(prefix) {
		return false
	}
	for i, c := range []byte(name[:len(prefix)]) {
		switch {
		case c == '_':
			c = '-'
		case 'A' <= c && c <= 'Z':
			c += 'a' - 'A'
		}
		if c != prefix[i] {
			return false
		}
	}
	return true
}

// DropGateHeaders removes the headers of gates.
func DropGateHeaders(h http.Header) {
	maps.DeleteFunc(h, func(name string, _ []string) bool { return IsGateHeader(name) })
}

// SuccessorSuffix turns a node's name into that of the process that replaces it, which a retiring
// gate treats as any other peer.
const SuccessorSuffix = "."
