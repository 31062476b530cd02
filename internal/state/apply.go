// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// errUnknownCommand: there is something that this program cannot apply.
var errUnknownCommand = errors.New("unknown command or field, written by a newer version: upgrade this node")

// errPutEpoch keeps PutRequest.epoch out of the log. The API moves it into the session.
var errPutEpoch = errors.New("the epoch of a put must be in its session")

// CheckCommand refuses a command that a state machine of this version would
// not know completely. Proposers call it before a command gets into the log: one
// that is in the log and is not known stops every node.
func CheckCommand(cmd *pb.Command) error {
	if !hasOps(cmd) || !knownCommand(cmd) {
		return errUnknownCommand
	}
	for _, op := range cmd.GetSessions().GetOps() {
		if op.GetPut().GetEpoch() != 0 {
			return errPutEpoch
		}
	}
	return checkSupported(cmd)
}

// checkSupported refuses a command that sets a feature level that this version lacks.
func checkSupported(cmd *pb.Command) error {
	return feature.CheckSupported(max(cmd.GetRaiseFeatureLevel().GetLevel(), cmd.GetInitCluster().GetFeatureLevel()),
		"the cluster")
}

// hasOps reports whether a command, and each of its operations on sessions, says what is to be
// done.
func hasOps(cmd *pb.Command) bool {
	for _, op := range cmd.GetSessions().GetOps() {
		if op.GetOp() == nil {
			return false
		}
	}
	return cmd.GetOp() != nil
}

// DecodeEntry reads the payload of a log entry. It refuses what it would not
// Apply completely: going on without it would silently make this node's state
// another one than that of the others.
func DecodeEntry(data []byte) (*pb.Entry, error) {
	entry := &pb.Entry{}
	if err := proto.Unmarshal(data, entry); err != nil {
		return nil, fmt.Errorf("decode entry: %w", err)
	}
	if len(entry.ProtoReflect().GetUnknown()) > 0 {
		return nil, fmt.Errorf("decode entry: %w", errUnknownCommand)
	}
	for i, cmd := range entry.GetCommands() {
		if !hasOps(cmd) || !knownCommand(cmd) {
			return nil, fmt.Errorf("decode command %d: %w", i, errUnknownCommand)
		}
		if err := checkSupported(cmd); err != nil {
			return nil, err
		}
	}
	return entry, nil
}

// Apply runs one command. It takes over cmd: parts of it become records. The Result depends on the
// state before and on the arguments alone.
func (s *State) Apply(e Env, cmd *pb.Command) *pb.Result {
	id := cmd.GetRequest()
	if id != nil {
		if answer := s.recall(id); answer != nil {
			if answer.GetIndex() == 0 {
				answer.Revision = s.Revision
				answer.Index = e.Index
			}
			return answer
		}
	}
	s.begin()
	res := s.run(e, cmd)
	if res.GetCode() == pb.ResultCode_RESULT_CODE_OK {
		s.commit()
	} else {
		s.discard()
	}
	res.Revision = s.Revision
	res.Index = e.Index
	if id != nil {
		s.remember(id, res)
	}
	return res
}

// run dispatches. DecodeEntry has refused unknown operations.
func (s *State) run(e Env, cmd *pb.Command) *pb.Result {
	switch op := cmd.GetOp().(type) {
	case *pb.Command_Sessions:
		return s.sessionOps(e, op.Sessions)
	case *pb.Command_OpenClient:
		return s.openClient(e, op.OpenClient)
	case *pb.Command_Expire:
		return s.expire(e, op.Expire)
	case *pb.Command_Age:
		return s.moveAge(op.Age)
	case *pb.Command_Grant:
		return s.grant(e, op.Grant)
	case *pb.Command_Renew:
		return s.renew(e, op.Renew)
	case *pb.Command_Release:
		return s.release(e, op.Release)
	case *pb.Command_Handover:
		return s.handover(e, op.Handover)
	case *pb.Command_Revoke:
		return s.revoke(e, op.Revoke)
	case *pb.Command_Serving:
		return s.serving(e, op.Serving)
	}
	return s.runRegistry(e, cmd)
}

func (s *State) runRegistry(e Env, cmd *pb.Command) *pb.Result {
	switch op := cmd.GetOp().(type) {
	case *pb.Command_ConfigureGroup:
		return s.configureGroup(e, op.ConfigureGroup)
	case *pb.Command_DeleteGroup:
		return s.deleteGroup(e, op.DeleteGroup)
	case *pb.Command_PauseGroup:
		return s.pauseGroup(e, op.PauseGroup)
	case *pb.Command_ResumeGroup:
		return s.resumeGroup(e, op.ResumeGroup)
	case *pb.Command_Calm:
		return s.calm(e, op.Calm)
	case *pb.Command_ReportInstance:
		return s.reportInstance(e, op.ReportInstance)
	case *pb.Command_RemoveInstance:
		return s.removeInstance(e, op.RemoveInstance)
	case *pb.Command_RegisterModel:
		return s.registerModel(e, op.RegisterModel)
	case *pb.Command_SetModelAlias:
		return s.setModelAlias(e, op.SetModelAlias)
	case *pb.Command_DeleteModelAlias:
		return s.deleteModelAlias(e, op.DeleteModelAlias)
	case *pb.Command_RetireModel:
		return s.retireModel(e, op.RetireModel)
	case *pb.Command_StartRollout:
		return s.startRollout(e, op.StartRollout)
	case *pb.Command_SteerRollout:
		return s.steerRollout(e, op.SteerRollout)
	case *pb.Command_AdvanceRollout:
		return s.advanceRollout(e, op.AdvanceRollout)
	case *pb.Command_RefuseModel:
		return s.refuseModel(e, op.RefuseModel)
	case *pb.Command_InitCluster:
		return s.initCluster(e, op.InitCluster)
	case *pb.Command_SetMember:
		return s.setMember(e, op.SetMember)
	case *pb.Command_DeleteMember:
		return s.deleteMember(e, op.DeleteMember)
	}
	return s.runSettings(e, cmd)
}

func (s *State) runSettings(e Env, cmd *pb.Command) *pb.Result {
	if raise := cmd.GetRaiseFeatureLevel(); raise != nil {
		return s.raiseFeatureLevel(raise.GetLevel())
	}
	need, _ := RequiredLevel(cmd)
	if err := feature.Require(FeatureLevel(s.Settings), max(need, feature.Level2), "this command"); err != nil {
		return &pb.Result{Code: pb.ResultCode_RESULT_CODE_PRECONDITION, Message: err.Error()}
	}
	switch op := cmd.GetOp().(type) {
	case *pb.Command_SetAuthEnforced:
		return s.updateSettings(func(c *pb.ClusterSettings) { c.AuthEnforced = op.SetAuthEnforced.GetEnforced() })
	case *pb.Command_RevokeCertificate:
		return s.revokeCertificate(e, op.RevokeCertificate.GetCertificate())
	case *pb.Command_UnrevokeCertificate:
		return s.unrevokeCertificate(op.UnrevokeCertificate.GetId())
	case *pb.Command_AppendAudit:
		return s.appendAudit(e, op.AppendAudit.GetEntries())
	case *pb.Command_SetDrill:
		return s.setDrill(e, op.SetDrill)
	case *pb.Command_ReportExpiry:
		return s.reportExpiry(e, op.ReportExpiry)
	case *pb.Command_ReportRequests:
		return s.reportRequests(e, op.ReportRequests)
	case *pb.Command_ReportService:
		return s.reportService(e, op.ReportService)
	case *pb.Command_Recover:
		return s.recover(e, op.Recover)
	case *pb.Command_EraseDeleted:
		return s.updateSettings(func(c *pb.ClusterSettings) { c.EraseBefore = e.Index })
	}
	panic(fmt.Sprintf("state: command %T passed DecodeEntry but is not applied", cmd.GetOp()))
}

func ok() *pb.Result { return &pb.Result{Code: pb.ResultCode_RESULT_CODE_OK} }

func invalid(format string, args ...any) *pb.Result {
	return &pb.Result{Code: pb.ResultCode_RESULT_CODE_INVALID, Message: fmt.Sprintf(format, args...)}
}

func notFound(format string, args ...any) *pb.Result {
	return &pb.Result{Code: pb.ResultCode_RESULT_CODE_NOT_FOUND, Message: fmt.Sprintf(format, args...)}
}

func overLimit(what string, maximum, actual uint64) *pb.Result {
	return &pb.Result{
		Code:         pb.ResultCode_RESULT_CODE_LIMIT,
		Message:      what,
		Limit:        what,
		LimitMaximum: maximum,
		LimitActual:  actual,
	}
}

func conflict(key string, revision uint64, why string) *pb.Result {
	return &pb.Result{
		Code:            pb.ResultCode_RESULT_CODE_CONFLICT,
		ConflictKey:     key,
		CurrentRevision: revision,
		Message:         why,
	}
}

// fenced names the newest epoch of a group that may be nil.
func fenced(g *pb.Group, why string) *pb.Result {
	return &pb.Result{Code: pb.ResultCode_RESULT_CODE_FENCED, Epoch: g.GetEpoch(), Holder: g.GetHolder(), Message: why}
}
