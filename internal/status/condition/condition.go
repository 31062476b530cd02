// SPDX-License-Identifier: Apache-2.0

// Package condition has the codes that say why a model server is in its state. A code travels from
// adapter.Status through the holder into the instance's record. Decisions read it, and never the
// reason beside it, which is for people.
package condition

import (
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Code is stored in the Raft log, so a value never changes. A node treats one that it does not know
// as None.
type Code string

// None means that the state says all that a program needs.
const None Code = ""

// The causes for which a server is ejected while it is READY, and restarted once it is FAILED.
const (
	// Stalled means that its requests get no output.
	Stalled Code = "stalled"
	// StalledInPrompt is Stalled, but the engine may only be reading a long prompt.
	StalledInPrompt Code = "stalled-in-prompt"
	// Unresponsive means that it does not respond at all.
	Unresponsive Code = "unresponsive"
	// Errors means that it responds with errors.
	Errors Code = "errors"
	// WrongAnswers means that its answers are empty or garbled.
	WrongAnswers Code = "wrong-answers"
	// StillWrong is WrongAnswers that a restart has not cured.
	StillWrong Code = "wrong-answers-after-restart"
	// Slow means that it is much slower than its peers, or than it was.
	Slow Code = "slow"
	// DoesNotExit means that its process remains although it has stopped serving, or was killed.
	DoesNotExit Code = "does-not-exit"
)

// The other codes.
const (
	// WarmingUp means that it is LOADING only because its first request is slow.
	WarmingUp Code = "warming-up"
	// Restarting means that it has worked, and that its node expects it back.
	Restarting Code = "restarting"
	// CrashLoop means that it has exited so often that its node waits before the next start.
	CrashLoop Code = "crash-loop"
	// Asleep is a WARM standby that has freed its accelerator.
	Asleep Code = "asleep"
	// Cold is a WARM standby whose process is stopped.
	Cold Code = "cold"
	// OnDemand means that it is READY without a model, and loads one for a request.
	OnDemand Code = "on-demand"
	// Unfenced means that it is READY, but cannot take over because it could not be fenced.
	Unfenced Code = "unfenced"
	// NeedsRestart means that only a restart can give it the model that it should have.
	NeedsRestart Code = "needs-restart"
	// NodeSilent means that its node does not respond. It is only in responses, never in the log.
	NodeSilent Code = "node-silent"
)

// Ejects reports whether a READY server with this code gets balanced requests only if no other can
// take them.
func (c Code) Ejects() bool {
	switch c {
	case Stalled, StalledInPrompt, Unresponsive, Errors, WrongAnswers, StillWrong, Slow, DoesNotExit:
		return true
	default:
		return false
	}
}

// AnswersWrongly reports whether a canary has shown that the server gives errors or wrong answers.
func (c Code) AnswersWrongly() bool { return c == Errors || c == WrongAnswers || c == StillWrong }

// Field returns the code as the value of a message's optional field.
func (c Code) Field() *string {
	value := string(c)
	return &value
}

// Of returns the code in the record of an instance. It is None until the cluster has feature level 4.
func Of(record *pb.Instance) Code { return Code(record.GetCode()) }

// InRollout returns the code of an instance in the progress of a rollout.
func InRollout(shown *pb.InstanceModel) Code { return Code(shown.GetCode()) }
