// SPDX-License-Identifier: Apache-2.0

package state_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/testutil/statetest"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	codePrecondition = pb.ResultCode_RESULT_CODE_PRECONDITION
	codeOK           = pb.ResultCode_RESULT_CODE_OK
	codeConflict     = pb.ResultCode_RESULT_CODE_CONFLICT
	codeFenced       = pb.ResultCode_RESULT_CODE_FENCED
	codeNotFound     = pb.ResultCode_RESULT_CODE_NOT_FOUND
	codeExists       = pb.ResultCode_RESULT_CODE_ALREADY_EXISTS
	codeLimit        = pb.ResultCode_RESULT_CODE_LIMIT
	codeInvalid      = pb.ResultCode_RESULT_CODE_INVALID
	codeExpired      = pb.ResultCode_RESULT_CODE_CLIENT_EXPIRED
	codeAcked        = pb.ResultCode_RESULT_CODE_ALREADY_ACKED
)

const (
	vacant  = pb.GroupPhase_GROUP_PHASE_VACANT
	granted = pb.GroupPhase_GROUP_PHASE_GRANTED
	serving = pb.GroupPhase_GROUP_PHASE_SERVING

	outcomePending = pb.TransitionOutcome_TRANSITION_OUTCOME_PENDING
	outcomeServing = pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING
	outcomeFailed  = pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED

	rolloutRunning     = pb.RolloutPhase_ROLLOUT_PHASE_RUNNING
	rolloutRollingBack = pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK
	rolloutDone        = pb.RolloutPhase_ROLLOUT_PHASE_DONE
	rolloutFailed      = pb.RolloutPhase_ROLLOUT_PHASE_FAILED
)

// The limits and defaults of release 0.1.0. Nodes of all versions must apply the same ones.
const (
	maxInstances, maxMembers      = 16_384, 1_024
	defaultMaxFailovers           = 10
	defaultCalmMillis             = 600_000
	defaultPromoteMillis          = 10_000
	evictMillis                   = 5 * 60_000
	digestPrefix, digestHexDigits = "sha256:", 64
)

var (
	digestA = digestPrefix + strings.Repeat("a", digestHexDigits)
	digestB = digestPrefix + strings.Repeat("b", digestHexDigits)
)

var (
	advance           = statetest.Advance
	apply             = statetest.Apply
	applyAt           = statetest.ApplyAt
	audit             = statetest.Audit
	cmdDeleteGroup    = statetest.CmdDeleteGroup
	cmdExpire         = statetest.CmdExpire
	cmdGrant          = statetest.CmdGrant
	cmdHandover       = statetest.CmdHandover
	cmdPause          = statetest.CmdPause
	cmdRelease        = statetest.CmdRelease
	cmdRemoveInstance = statetest.CmdRemoveInstance
	cmdRevoke         = statetest.CmdRevoke
	cmdServing        = statetest.CmdServing
	cmdStart          = statetest.CmdStart
	cmdSteer          = statetest.CmdSteer
	configure         = statetest.Configure
	groupOf           = statetest.GroupOf
	hashOf            = statetest.HashOf
	initCluster       = statetest.InitCluster
	leavingNothing    = statetest.LeavingNothing
	must              = statetest.Must
	opAppend          = statetest.OpAppend
	opDelete          = statetest.OpDelete
	opPut             = statetest.OpPut
	opTouch           = statetest.OpTouch
	openClient        = statetest.OpenClient
	pauseFor          = statetest.PauseFor
	put               = statetest.Put
	raiseLevel        = statetest.RaiseLevel
	registerModel     = statetest.RegisterModel
	renew             = statetest.Renew
	renewal           = statetest.Renewal
	report            = statetest.Report
	revokeCert        = statetest.RevokeCert
	rolloutOf         = statetest.RolloutOf
	sessions          = statetest.Sessions
	setAlias          = statetest.SetAlias
	setMember         = statetest.SetMember
	unrevokeCert      = statetest.UnrevokeCert
	valueOf           = statetest.ValueOf
	want              = statetest.Want
	wantModel         = statetest.WantModel
	with              = statetest.With
)

// newMachine returns an empty state, stored by fsm.
func newMachine(t *testing.T) *fsm.Machine {
	t.Helper()
	m, err := fsm.Open(fsm.Options{Path: filepath.Join(t.TempDir(), "state.db")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}
