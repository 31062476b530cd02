// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/jobs"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// Facts are what the gate has found out about a request, and all that the halves may know of it.
// They do not change once a half has the request.
type Facts struct {
	// Policy is that of the request's route.
	Policy
	// Info is what the path and the body say about the request.
	Info reqinfo.Info
	Role Role
	// From is what the sending gate says about the request, if a gate has sent it.
	From  Sender
	Began time.Time
	// ID identifies the request in each attempt and log line.
	ID string
	// Digest identifies the request's content. It is empty unless the request could crash a server.
	Digest string
	// Named is set if the client chose the group.
	Named bool
	GRPC  bool
	// NotInference is why the request must not reach an inference server, if it has passed only because
	// the kind of its server is not known yet. Otherwise it is empty.
	NotInference string
	// RewriteHost is set if the server gets its own address as Host.
	RewriteHost bool
	// KeyName names the client's API key if a member has verified that, and is otherwise empty.
	KeyName string
	// Alias is the model that the client named, if the server gets another name.
	Alias string
	// Job is nil unless a named key uses an API whose jobs the gate knows.
	Job *jobs.Request
	// Length is the length of the body, or -1 if that is unknown.
	Length int64
	// MayBeTwoWay is set if the client may wait for the response before it ends its body, so that
	// nothing may wait for that end.
	MayBeTwoWay bool
	// MaxBody is the client's limit for the length of the body, or 0.
	MaxBody int64
}

// Role says who has sent a request, and so which half serves it and which checks it must pass.
type Role uint8

// The roles. They are bits, so that a Role can be a set.
const (
	// Client is an ordinary client. This gate chooses the server.
	Client Role = 1 << iota
	// Member is another member's gate, which has checked the request and chosen the local server.
	Member
	// App is an application gate that has chosen the local server. It is not trusted.
	App
	// Relay is an application gate that lets this gate choose, because only members have some
	// secrets.
	Relay
)

// Sender is what another gate says about its request.
type Sender struct {
	// Origin names the gate if a drain may ask it to move the stream.
	Origin string
	// Epoch is the lease under which the request must run, or 0 if it needs none.
	Epoch uint64
	// Placement is nil unless the request is balanced.
	Placement *protocol.Placement
	// AsFallback is set if the gate uses the local server as a fallback target.
	AsFallback bool
	// Check is set if it has sent protocol.HeaderCheck.
	Check bool
	// Examine is set if it has sent protocol.HeaderExamine.
	Examine bool
	// Resends is set if the gate would send the request to another server.
	Resends bool
	// Moved is protocol.Digest.Moved.
	Moved bool
	// Lost is protocol.Digest.Lost.
	Lost bool
	// GotError is protocol.Digest.GotError.
	GotError bool
	// Prefilled is protocol.HeaderPrefilled. An application gate's own probes have none.
	Prefilled string
}

// FromGate reports whether another gate has chosen the local server. That gate decides about
// retries.
func (f *Facts) FromGate() bool { return f.Role&(Member|App) != 0 }

// Trusted reports whether the request has passed the checks at another member.
func (f *Facts) Trusted() bool { return f.Role == Member }

// NeedsSlot reports whether the request counts against a server's capacity, and waits in the queue
// while all servers are full.
func (f *Facts) NeedsSlot() bool {
	return (f.Length != 0 || f.Info.DeclaredStateless) && !f.Info.Slotless
}

// Resumes reports whether the route lets requests outlive their server.
func (f *Facts) Resumes() bool { return f.Resume != resume.Off && f.Resume != resume.Never }

// StaysOnServer reports whether the request's body binds it to one server. Info.Pinned is also set
// as a precaution if the body was not buffered. Such a request may still move while its body is
// incomplete, unless its server may store the response.
func (f *Facts) StaysOnServer() bool { return f.Info.Pinned && (f.Info.Kept || f.Info.MayStore) }

// MayBalance reports whether any server of a pool may take the request.
func (f *Facts) MayBalance() bool { return f.Balance != "" && f.Info.Stateless && !f.Info.Pinned }

// MayFallBack reports whether a target of the route's fallback may take the request.
func (f *Facts) MayFallBack() bool {
	return f.Fallback != nil && f.Info.Stateless && !f.StaysOnServer()
}
