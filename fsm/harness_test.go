// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"flag"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/statetest"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestMain(m *testing.M) {
	wait.SetParallel(8)
	if exhaustive.Sampling() {
		if err := flag.Set("rapid.checks", "20"); err != nil { // the default is 100
			panic(err)
		}
	}
	goleak.VerifyTestMain(m)
}

const (
	codeOK       = pb.ResultCode_RESULT_CODE_OK
	codeConflict = pb.ResultCode_RESULT_CODE_CONFLICT
	codeFenced   = pb.ResultCode_RESULT_CODE_FENCED
	codeNotFound = pb.ResultCode_RESULT_CODE_NOT_FOUND
	codeExists   = pb.ResultCode_RESULT_CODE_ALREADY_EXISTS
	codeLimit    = pb.ResultCode_RESULT_CODE_LIMIT
	codeInvalid  = pb.ResultCode_RESULT_CODE_INVALID
	codeExpired  = pb.ResultCode_RESULT_CODE_CLIENT_EXPIRED
	codeAcked    = pb.ResultCode_RESULT_CODE_ALREADY_ACKED
)

const (
	vacant  = pb.GroupPhase_GROUP_PHASE_VACANT
	granted = pb.GroupPhase_GROUP_PHASE_GRANTED
	serving = pb.GroupPhase_GROUP_PHASE_SERVING

	outcomePending = pb.TransitionOutcome_TRANSITION_OUTCOME_PENDING
	outcomeServing = pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING
	outcomeFailed  = pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED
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

type tb = statetest.TB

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
	logOf             = statetest.LogOf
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

// quiet options flush only when a test asks for it, in several transactions, and remove old records
// at once.
func quiet(path string) Options {
	return Options{Path: path, FlushInterval: time.Hour, slack: 1, flushStep: 1000}
}

func open(t tb, o Options) *Machine {
	t.Helper()
	m, err := Open(o)
	if err != nil {
		t.Fatalf("open: %v", err)
	}
	return m
}

func closeMachine(t tb, m *Machine) {
	t.Helper()
	if err := m.Close(); err != nil {
		t.Fatalf("close: %v", err)
	}
}

// newMachine opens a Machine in a directory of its own.
func newMachine(t *testing.T) *Machine {
	t.Helper()
	m := open(t, quiet(filepath.Join(t.TempDir(), "state.db")))
	t.Cleanup(func() { closeMachine(t, m) })
	return m
}

func flush(t tb, m *Machine) {
	t.Helper()
	if err := m.flush(); err != nil {
		t.Fatalf("flush: %v", err)
	}
}

func copyFile(t tb, from, to string) {
	t.Helper()
	src, err := os.Open(from)
	if err != nil {
		t.Fatalf("copy: %v", err)
	}
	defer src.Close()
	dst, err := os.Create(to)
	if err != nil {
		t.Fatalf("copy: %v", err)
	}
	if _, err := io.Copy(dst, src); err != nil {
		t.Fatalf("copy: %v", err)
	}
	if err := dst.Close(); err != nil {
		t.Fatalf("copy: %v", err)
	}
}

// Commands.

func deletion(group, id string) *pb.DeleteRequest { return &pb.DeleteRequest{Group: group, Id: id} }

func enforce(on bool) *pb.Command {
	return &pb.Command{Op: &pb.Command_SetAuthEnforced{SetAuthEnforced: &pb.SetAuthEnforced{Enforced: on}}}
}

func eraseDeleted() *pb.Command {
	return &pb.Command{Op: &pb.Command_EraseDeleted{EraseDeleted: &pb.EraseDeleted{}}}
}
