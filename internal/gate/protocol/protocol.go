// SPDX-License-Identifier: Apache-2.0

// Package protocol defines what gates say to each other: headers, endpoints, passes and failures.
// Gates of all releases work together, so a name or a value here never changes.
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

// The headers. The first column of the comment is the release that introduced one. An older gate
// drops it.
const (
	HeaderPass  = "X-Ha-Pass"  // 0.1.0 request: the receiver's secret, or an AppPass
	HeaderGroup = "X-Ha-Group" // 0.1.0 request: the group. Clients may set it, and servers see it
	// 0.1.0 both: the primary's epoch. Without it, any ready server will do.
	HeaderEpoch       = "X-Ha-Epoch"
	HeaderOutcome     = "X-Ha-Outcome"      // 0.1.0 response: there is no response from the server
	HeaderReason      = "X-Ha-Reason"       // 0.1.0 response: Failure.Reason
	HeaderFallback    = "X-Ha-Fallback"     // 0.2.0 both: the kind of fallback target
	HeaderRewriteHost = "X-Ha-Rewrite-Host" // 0.2.0 request: send the server its own address as Host
	HeaderWarm        = "X-Ha-Warm"         // 0.2.0 request: the route warms standbys
	HeaderWarming     = "X-Ha-Warming"      // 0.2.0 endpoint: the sender's epoch
	HeaderClient      = "X-Ha-Client"       // 0.3.0 request: the name of the client's key. Servers see it
	HeaderOrigin      = "X-Ha-Origin"       // 0.3.0 request: the sender, which a drain may ask to move the stream
	HeaderDetach      = "X-Ha-Detach"       // 0.3.0 request: may finish on a former primary
	HeaderBalance     = "X-Ha-Balance"      // 0.3.0 request: a Placement
	HeaderServer      = "X-Ha-Server"       // 0.3.0 response: the node that began a balanced response
	HeaderReport      = "X-Ha-Report"       // 0.3.0 endpoint
	HeaderDrain       = "X-Ha-Drain"        // 0.3.0 endpoint: a drain action, or the number of movable streams
	HeaderRefusal     = "X-Ha-Refusal"      // 0.4.0 response: Failure.Refusal
	HeaderLastTry     = "X-Ha-Last-Try"     // 0.4.0 request: the sender cannot repeat the request
	// 0.4.0 request: the body's digest, and the attempts.SuspectLevel that the sender knows.
	HeaderDigest         = "X-Ha-Request"
	HeaderSuspect        = "X-Ha-Suspect"         // 0.4.0 endpoint: a attempts.SuspectRecord
	HeaderAddressClients = "X-Ha-Address-Clients" // 0.4.0 endpoint
	// 0.4.0 request: the path prefix that an application gate has stripped.
	HeaderPrefix = "X-Ha-Prefix"
	HeaderAlias  = "X-Ha-Alias" // 0.4.0 request: the model that an application gate has renamed
	HeaderRelay  = "X-Ha-Relay" // 0.4.0 request: RelayRequest, or a step of the response store
	// 0.4.0 request: the input tokens that an earlier server has generated.
	HeaderPrefilled = "X-Ha-Prefilled"
	// 0.5.0 request: the ID of all attempts. vLLM would derive the response's ID from X-Request-Id.
	HeaderRequestID = "X-Ha-Request-Id"
	// 0.5.0 response: the server's requests, and how many are the receiver's.
	HeaderLoad = "X-Ha-Load"
	// 0.6.0 request: a client's choice of a model, like the name in a base URL.
	HeaderModel = "X-Ha-Model"
	// 0.6.0 endpoint: the API keys that a client has sent, one in each value.
	HeaderKeyName = "X-Ha-Key-Name"
	// 0.6.0 request: the limits that an application gate has applied, CountedKey and CountedClient.
	HeaderCounted = "X-Ha-Counted"
	// 0.6.0 response: NAME:VERSION of the model on the server that began the response.
	HeaderModelVersion = "X-Ha-Model-Version"
	// 0.6.0 request: respond with an Examination of the server, for the fields in the body.
	HeaderExamine = "X-Ha-Examine"
	// 0.7.0 response: Failure.Kind. See translateOlderGate for a response without it.
	HeaderFailure = "X-Ha-Failure"
)

// Some agents retry a failed stream only if it has HeaderPublicID. HeaderShouldRetry overrides the
// retry rules of the OpenAI and Anthropic SDKs.
const HeaderPublicID, HeaderShouldRetry = "X-Request-Id", "X-Should-Retry"

// Endpoint is a request that a gate serves itself, at any path.
type Endpoint struct {
	// Header selects the endpoint.
	Header string
	// Since is the release that introduced it.
	Since string
	// ForApps is set if application gates may call it too.
	ForApps bool
}

// Endpoints lists them in the order in which they are matched.
var Endpoints = [...]Endpoint{
	{HeaderWarming, "0.2.0", false}, // runs the body's prompt on the receiver's standby
	// Moves the receiver's streams; an application gate asks whether to move its own.
	{HeaderDrain, "0.3.0", true},
	{HeaderReport, "0.3.0", true},          // returns a balance.Report
	{HeaderAddressClients, "0.4.0", false}, // takes the sender's connections to the virtual address
	{HeaderSuspect, "0.4.0", false},        // stores the record of a request that crashed a server
	{HeaderKeyName, "0.6.0", true},         // returns the name of the first valid key, or nothing
}

// The values of HeaderOutcome, HeaderRefusal, HeaderDrain, HeaderRelay and HeaderCounted.
const (
	OutcomeNotStarted = "not-started" // the server has seen nothing of the request
	OutcomeUnknown    = "unknown"     // the server may have run some of it

	RefusedFull    = "full"     // the server has no room for a balanced request
	RefusedPass    = "pass"     // the request did not have the receiver's pass
	RefusedClient  = "client"   // the response is meant for the application gate's client, such as 401
	RefusedSuspect = "suspect?" // the request has crashed servers; its record follows

	// Move no streams, all, or those that may not stay movable.
	DrainCount, DrainMove, DrainMoveAtRisk = "count", "move", "move-at-risk"

	RelayRequest = "request" // the member serves the request as its own client's

	CountedKey    = "key"    // those of the API key
	CountedClient = "client" // the client limits of the route
)

const (
	// ReasonFull and ReasonUnknownGate are in HeaderReason, where releases without HeaderRefusal
	// look for them.
	ReasonFull, ReasonUnknownGate = "the model server is full", "does not know this gate"
	// ReasonPrimaryOnly, ReasonDrained and ReasonYielded are in HeaderReason, where releases without
	// HeaderFailure look for them.
	ReasonPrimaryOnly = "allows this request only at the primary"
	ReasonDrained     = "switchover drain timeout exceeded"
	ReasonYielded     = ReasonDrained + ": another model needs the GPUs"
	// NoEpoch in HeaderEpoch keeps a gate that lacks an endpoint from forwarding the call to its
	// server.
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
