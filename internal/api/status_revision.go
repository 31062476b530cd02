// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/advice"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// storedRevision returns the revision that "hactl apply" has recorded last.
func (s *Services) storedRevision() revision.Revision {
	record, _, _ := s.cfg.State.Session(auth.FleetGroup, revision.Session) // a failing disk is a problem of its own
	return revision.Parse(record.GetValue())
}

// addRevision adds the newest revision that the store or any host has to a status. It returns how
// the fleet differs from that.
func (s *Services) addRevision(res *pb.StatusResponse, there surroundings) (problems []problem.Problem) {
	running := map[string]revision.Revision{s.cfg.NodeID: revision.Parse(s.cfg.Holders.Drains().GetFleetRevision())}
	for id, response := range there.responses {
		if response != nil {
			running[id] = revision.Parse(response.GetFleetRevision())
		}
	}
	stored := s.storedRevision()
	for _, group := range res.GetGroups() {
		last, _ := s.cfg.State.Rollout(group.GetName())
		problems = append(problems, compareVersion(res, group, last, stored.Versions[group.GetName()])...)
	}
	res.Instances = withoutAdviceToRegister(res.GetInstances(), stored)

	// A drained host may be off on purpose, so its old files are a problem only once it responds.
	drained := s.drainMarks()
	stored.Pending = slices.DeleteFunc(stored.Pending, func(id string) bool {
		_, marked := drained[id]
		return marked
	})
	problems = append(problems, compareRevisions(res, stored, running)...)
	if lock, _, _ := s.cfg.State.Session(auth.FleetGroup, revision.LockSession); lock != nil {
		adviseToWait(problems)
	}
	return problems
}

// adviseToWait replaces the advice about differences that a running "hactl apply" is about to remove.
// The problems remain, because the lock may be from a killed run.
func adviseToWait(differences []problem.Problem) {
	for i := range differences {
		differences[i].Advice = "an apply has not finished; wait for it, or repeat it if it was interrupted"
	}
}

// adviceToRegister matches what adapter.WithDigests adds to a server's reason.
var adviceToRegister = regexp.MustCompile(
	`the model server was started with \S+, which is not registered: run hactl model register(; )?`,
)

// withoutAdviceToRegister returns the servers without that advice for the versions in the fleet file.
// "hactl apply" registers those when a rollout needs it.
func withoutAdviceToRegister(servers []*pb.Instance, applied revision.Revision) []*pb.Instance {
	servers = slices.Clone(servers)
	for i, server := range servers {
		isInFile := applied.Versions[server.GetGroup()] == nameOf(server.GetModel())
		if isInFile && adviceToRegister.MatchString(server.GetReason()) {
			servers[i] = proto.CloneOf(server) // the state may share the original
			servers[i].Reason = adviceToRegister.ReplaceAllString(server.GetReason(), "")
		}
	}
	return servers
}

// compareVersion names a group that has, or is moving to, another version than the fleet file.
func compareVersion(res *pb.StatusResponse, group *pb.Group, last *pb.Rollout, inFile string) []problem.Problem {
	has := group.GetDesiredModel()
	if rollout.Active(last) {
		has = rollout.Goal(last)
	}
	for _, server := range instancesOf(group.GetName(), res.GetInstances()) {
		if has == nil && server.GetNodeId() == group.GetHolder() {
			has = server.GetModel()
		}
	}
	if inFile == "" || has.GetVersion() == "" || nameOf(has) == inFile {
		return nil
	}
	return []problem.Problem{
		groupProblem(problem.FleetVersionDiffers, group, " has the version %s, but fleet.yaml says %s",
			nameOf(has), inFile).Fix("put the right one there, and run 'hactl apply'"),
	}
}

// versionNames replaces the digests of the versions in a status with their names.
func versionNames(res *pb.StatusResponse) *strings.Replacer {
	var models []*pb.ModelRef
	for _, group := range res.GetGroups() {
		models = append(models, group.GetDesiredModel())
	}
	for _, server := range res.GetInstances() {
		models = append(models, server.GetModel())
	}
	var pairs []string
	for _, model := range models {
		// Two pulls of an Ollama tag have the same name.
		ambiguous := slices.ContainsFunc(models, func(other *pb.ModelRef) bool {
			return other.GetDigest() != model.GetDigest() && nameOf(other) == nameOf(model)
		})
		if model.GetDigest() != "" && !ambiguous {
			pairs = append(pairs, model.GetDigest(), nameOf(model))
		}
	}
	return strings.NewReplacer(pairs...)
}

// compareRevisions takes what each node that has responded runs.
func compareRevisions(
	res *pb.StatusResponse,
	stored revision.Revision,
	running map[string]revision.Revision,
) (problems []problem.Problem) {
	all := []revision.Revision{stored}
	for _, id := range slices.Sorted(maps.Keys(running)) {
		all = append(all, running[id])
	}
	newest := revision.Newest(all...)
	if newest.Number == 0 {
		return nil
	}
	res.Fleet = &pb.FleetRevision{Revision: uint64(newest.Number), HostDigests: map[string]string{}}
	var silent []string
	for _, id := range slices.Sorted(maps.Keys(newest.Hosts)) {
		switch own, responded := running[id]; {
		case own.Number > 0 && own.Own() != newest.Hosts[id], !responded && slices.Contains(newest.Pending, id):
			res.Fleet.DifferingHosts = append(res.Fleet.DifferingHosts, id)
		case responded && own.Number == 0:
			silent = append(silent, id)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(running)) {
		if own := running[id]; own.Number > 0 {
			res.Fleet.HostDigests[id] = own.Own()
			if newest.Hosts[id] == "" {
				problems = append(problems, problem.New(problem.FleetHostRemoved, problem.Subject{Node: id},
					"host %s is no longer in fleet.yaml, but is still running", id).Fix("run 'hactl apply'"))
			}
		}
	}
	if hosts := res.GetFleet().GetDifferingHosts(); len(hosts) > 0 {
		problems = append(problems, problem.New(problem.FleetConfigDiffers, problem.Subject{},
			"the configuration of %s differs from revision %d of fleet.yaml", hostList(hosts), newest.Number).
			Fix("run 'hactl apply'"))
	}
	if len(silent) > 0 {
		res.Warnings = append(res.Warnings, fmt.Sprintf("no revision is known for the configuration of %s, "+
			"so it may differ from fleet.yaml: run 'hactl apply'",
			hostList(silent)))
	}
	return problems
}

// adviceIn returns the advice that fits the cluster of a status.
func adviceIn(res *pb.StatusResponse, withFlags, inFleet string) string {
	if res.GetFleet() != nil {
		return cmp.Or(inFleet, withFlags)
	}
	return withFlags
}

// adviseFleet words a status and its problems for the user of a fleet file, if the cluster has one.
func adviseFleet(res *pb.StatusResponse, problems []problem.Problem) {
	if res.GetFleet() == nil {
		return
	}
	names := versionNames(res)
	reword := func(text string) string { return advice.ForFleet(names.Replace(text)) }
	for i, p := range problems {
		problems[i].Evidence = reword(p.Evidence)
		problems[i].Advice = reword(cmp.Or(p.FleetAdvice, p.Advice))
	}
	for i, warning := range res.GetWarnings() {
		res.Warnings[i] = reword(warning)
	}
	for i, instance := range res.GetInstances() {
		if advice.MentionsFlag(instance.GetReason()) {
			reworded := proto.CloneOf(instance) // the state may share the original
			reworded.Reason = advice.ForFleet(instance.GetReason())
			res.Instances[i] = reworded
		}
	}
}

func hostList(hosts []string) string {
	if len(hosts) == 1 {
		return "host " + hosts[0]
	}
	return "hosts " + strings.Join(hosts, ", ")
}
