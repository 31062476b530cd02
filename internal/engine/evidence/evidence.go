// SPDX-License-Identifier: Apache-2.0

// Package evidence has the facts about a model server that its gate, its health checks and its
// parent process share. It decides nothing.
//
// [Work] goes from the gate to the health checks, and [Suspicion] comes back. A suspicion ejects a
// server, which is cheap and is undone at once. Only the state FAILED or a long silence leads to a
// restart.
//
// This package is a supported API: a preset.Server reports its [Engines], and a program with a
// proxy of its own reports its [Work] in adapter.Config.
package evidence

import "time"

// Work is what a node sees of the requests at its model server.
type Work struct {
	// Output grows with each part of a response that the model has produced.
	Output uint64
	// Responses grows with each response but a server error, whether or not it needed the model.
	Responses uint64
	// Requests counts the requests that the server has.
	Requests int
	// Busy is set while one of them, or a request that warms the cache, needs the model.
	Busy bool
	// LongestWait is the longest wait of those for the model's next output. An open stream of anything
	// but tokens does not count, because it may be quiet for any time.
	LongestWait time.Duration
	// TextWait is the longest wait for generated text, which needs the CPU all the time.
	TextWait time.Duration
	// StreamPause is the longest wait of a stream that has had tokens, and has no tools, whose calls a
	// server may hold back.
	StreamPause time.Duration
	// ToolPause is StreamPause for the streams with tools.
	ToolPause time.Duration
	// LongestAnswered is the longest wait for a first output that has ended well, at any server of
	// the model.
	LongestAnswered time.Duration
	// Refusals grows with each request that the server turns away as too many.
	Refusals uint64
	// Jobs grows with each successful response on a path that is not known as inference. The server
	// may go on working for such a request.
	Jobs uint64
	// Old counts the waiting requests that the server has had for 5 s, so that even gauges that lag must
	// show them.
	Old int

	// Unanswered is the age of the oldest request that has had no output, or 0. The server may be
	// working on it, however silent it is. Movable requests do not count.
	Unanswered time.Duration
	// Movable is Unanswered for the requests that the next primary would take over.
	Movable time.Duration
	// Stalled is set while the server is ejected for a stall.
	Stalled bool
	// ShouldYield is set if requests wait under the server's lease, and another primary could take
	// over without harm to them or to the server.
	ShouldYield bool

	// BadAnswers counts the server's latest answers that were all empty, one repeated token, a
	// vector without values, a server error or a missing model. Good answers to requests from before the
	// first wrong one are ignored.
	BadAnswers int
	// BadModel is the model in memory that gave the latest of those, at a server that swaps its models.
	BadModel string
	// AwaitsLoad is set while a request at such a server names a model that is not in memory.
	AwaitsLoad bool
	// LastFailed is set if the latest answer was a server error.
	LastFailed bool
	// LastVoid is set if the latest bad answer was a vector without values.
	LastVoid bool
	// Served stands for the latest small requests that it has answered quickly and well. It changes with each
	// of those, and is nil before the first.
	Served Request
	// Outdone is what the model's other servers have shown about its failures.
	Outdone Outdone
	// Errors is about all of its requests, inference or not.
	Errors ErrorRun
	// Streaks grows with each success that follows nine others in a row.
	Streaks uint64
	// GoodAnswers grows with each answer of generated text that no broken server would give.
	GoodAnswers uint64
	// TokenTime is the time per token of its latest answers, or 0.
	TokenTime time.Duration
	// Slowdown compares its time per token with that of the model's other servers.
	Slowdown Slowdown

	// CPU says whether the server's processes compute.
	CPU CPU
	// Replaceable reports whether another server of the group could take its requests. If it is
	// nil, that is unknown.
	Replaceable Condition
}

// Slowdown says how many times as long as its peers a server takes per token. 0 is unknown.
type Slowdown struct {
	// Streams goes by the time between events.
	Streams float64
	// Responses goes by the time of responses that are not streamed.
	Responses float64
}

// Memory is what a server that swaps its models has in memory. The names lack the tag "latest".
type Memory struct {
	// Models have finished loading.
	Models []string
	// Variants has the other models that one in memory serves without a load, with that one's name.
	Variants map[string]string
}

// ErrorRun describes a run of requests of which at least 90% have failed. The zero value means that
// there is none.
type ErrorRun struct {
	// Failed of its Requests have got a server error, or an incomplete response.
	Failed   int
	Requests int
	// Age is the time since the first error, and Lasted the time from that to the latest.
	Age    time.Duration
	Lasted time.Duration
	// FailingClients of its Clients have had more errors than successes.
	FailingClients int
	Clients        int
	// Regressed is set if a request has failed that was served before, and none has succeeded since.
	Regressed bool
}

// HasReplacement reports whether another server of the group could take the requests.
func (w Work) HasReplacement() bool { return w.Replaceable != nil && w.Replaceable.Holds() }

// Condition is a fact that is evaluated only when it is needed. It is not a function, because the
// types that contain it must stay comparable.
type Condition interface{ Holds() bool }

// ConditionFunc makes a function a Condition.
type ConditionFunc func() bool

// Holds implements Condition.
func (f ConditionFunc) Holds() bool { return f() }

// CPU is what is known about the processor time that a server uses while a request waits.
type CPU int

const (
	// CPUUnknown is the value for a server in a container, and for one that the node has not
	// started.
	CPUUnknown CPU = iota
	// CPUIdle means that it uses no more than health checks explain.
	CPUIdle
	// CPUBusy means that it uses more.
	CPUBusy
)

// Suspicion is the tracker's verdict on a server that is still READY. Gates act on it, and add no
// judgment of their own.
type Suspicion struct {
	// Doubtful is set if new requests are better off at another server. That needs no proof.
	Doubtful bool
	// Stuck is how long the server, or one of its engines, has made no progress. It is 0 unless its
	// requests are to be hedged for that.
	Stuck time.Duration
	// Brief is set if that is too short to eject the server.
	Brief bool
	// PromptTime is how much of Stuck a long prompt may explain.
	PromptTime time.Duration
	// LongestAnswered is the longest wait that has ever ended well on this model.
	LongestAnswered time.Duration
	// PartlyIdle is set if one of its engines has no requests while another has a queue. That
	// queue then does not show that the server is full.
	PartlyIdle bool
	// Slowdown is how many times slower than its peers it is, if that is far slower. Otherwise it is 0.
	Slowdown float64
	// Slowed is set if Wrong is only about its speed.
	Slowed bool
	// ShouldYield is set if the server is Stuck, and should give up the role of primary.
	ShouldYield bool
	// Wrong says what is wrong with its answers. It is empty unless the server is ejected for that.
	Wrong string
	// Unreliable says what retries hide about a server that is not ejected, or is empty.
	Unreliable string
	// Failing is what the errors of its clients show.
	Failing Failing
	// Streaks is Work.Streaks. The server has shown that it works whenever that grows.
	Streaks uint64
}

// Failing describes a server that fails nearly all requests. The zero value means that it does not.
type Failing struct {
	// Failed, Requests and Age are those of ErrorRun.
	Failed   int
	Requests int
	Age      time.Duration
	// Blamed is set if the server is at fault, and not the requests.
	Blamed bool
}

// Engines are the counters of each engine of a server that has several, as with data parallelism.
type Engines map[string]Engine

// Engine is the counters of one engine. The fields are those of preset.Progress.
type Engine struct {
	Steps   uint64
	Reading uint64
	// Requests counts the running and the queued requests, without the parked ones.
	Requests uint32
}
