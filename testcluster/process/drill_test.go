// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// disturbed matches a drill that an election or a timeout has spoiled.
var disturbed = regexp.MustCompile(`it may have been done|inject the fault|the primary changed|no standby took over`)

// runDrill runs a drill once the cluster is ready for it, and repeats one that a measured stall has
// disturbed.
func runDrill(h hactl, args ...string) (r result) {
	h.t.Helper()
	late := wait.Stalls(h.t)
	eventually(h.t, "an undisturbed drill", func() error {
		before := late.Load()
		r = h.run(append([]string{"drill", "--yes"}, args...)...)
		if strings.Contains(r.stderr, "nothing was done") ||
			disturbed.MatchString(r.stderr) && wait.Stalled(h.t, late, before, r.stderr) {
			return errors.New(r.String())
		}
		return nil
	})
	return r
}

// newestDrill waits until the newest drill satisfies ok.
func newestDrill(t *testing.T, at *host, ok func(*pb.Drill) bool) (resp *pb.GetDrillResponse) {
	t.Helper()
	eventually(t, "the drill's record", func() (err error) {
		resp, err = pb.NewDrillServiceClient(at.conn).GetDrill(within(t), &pb.GetDrillRequest{})
		if err == nil && !ok(resp.GetDrill()) {
			err = fmt.Errorf("it is %v", resp)
		}
		return err
	})
	return resp
}

func TestDrill(t *testing.T) {
	t.Parallel()
	gates := map[string]string{}
	c := newCluster(t, options{nodeArgs: func(id string) []string {
		at := addresses(t, 3)
		gates[id] = at[2]
		return []string{
			"--instance-kind", "grpc", "--instance-target", at[1], "--instance-address", at[0], "--instance-interval",
			"100ms",
			"--gate-listen", at[2], "--child-restart", "never", "--", hanodePath, "textserver", "--http", at[0],
			"--grpc", at[1], "--name", id,
		}
	}})
	c.ready(3)
	flags := []string{"--endpoints", strings.Join(c.endpoints(), ",")}

	for _, fault := range []string{"switchover", "kill-server", "isolate-node"} {
		t.Run(fault, func(t *testing.T) {
			h := hactl{t, flags}
			primary, _ := c.as(t).serving(0)
			if fault == "isolate-node" { // the harder case: the cluster loses its leader too
				h.run("leader", "transfer", "--to", primary.id)
			}
			r := runDrill(
				h,
				"--fault",
				fault,
				"--probe",
				"http://"+gates[c.but(primary)[0].id]+"/v1/models",
				"--max-gap",
				"1m",
				"-o",
				"json",
			)
			var report map[string]any
			if err := json.Unmarshal([]byte(r.stdout), &report); err != nil || r.code != 0 || report["passed"] != true {
				t.Fatalf("%v: %v", err, r)
			}
			t.Log(r.stdout)
			// No gate may reach the isolated primary while its lease runs out.
			takeover := number(t, at(report, "drill", "takeover_ms"))
			if fault == "isolate-node" && number(t, report["gap_ms"]) < min(takeover, 1000)/4 {
				t.Errorf("the gap is much shorter than the takeover: %v", r)
			}
			reason, _ := at(report, "transition", "reason").(string)
			if !strings.HasPrefix(reason, "drill: "+fault) ||
				at(report, "transition", "to") == at(report, "drill", "node_id") ||
				number(t, report["gap_ms"]) <= 0 {
				t.Errorf("want a marked transition to another node, and a gap: %v", r)
			}
			h.says([]string{"drill: " + fault}, "history")
			eventually(t, "the audit entry", func() error {
				r := h.run("audit", "-o", "wide")
				if !strings.Contains(r.stdout, strings.ToUpper(strings.ReplaceAll(fault, "-", "_"))+" if_epoch") {
					return errors.New(r.String())
				}
				return nil
			})
		})
	}
	t.Run("gap too long", func(t *testing.T) {
		r := runDrill(
			hactl{t, flags},
			"--fault",
			"switchover",
			"--probe",
			"http://"+gates["n1"]+"/v1/models",
			"--max-gap",
			"1ms",
		)
		if r.code != 1 ||
			!strings.Contains(r.stderr, "exceeds --max-gap 1ms") ||
			!strings.Contains(r.stdout, "takeover: ") {
			t.Error(r)
		}
		t.Log(r)
	})

	// isolate starts a drill, kills its hactl, and returns the record.
	isolate := func(t *testing.T) (d *pb.Drill) {
		before := newestDrill(t, c.hosts[0], (*pb.Drill).GetDone).GetDrill().GetId()
		var p *proc.Process
		eventually(t, "the start of a drill", func() error {
			if p == nil || !lives(p.Pid()) {
				p = start(t, proc.Spec{
					Name: "hactl",
					Path: hactlPath,
					Args: append([]string{"drill", "--yes", "--fault", "isolate-node"}, flags...),
				})
			}
			primary, _ := c.as(t).serving(0)
			d = newestDrill(t, c.but(primary)[0], func(*pb.Drill) bool { return true }).GetDrill()
			if d.GetId() == before {
				return errors.New(p.Tail())
			}
			return nil
		})
		if err := p.Kill(); err != nil {
			t.Fatal(err)
		}
		return d
	}
	t.Run("hactl dies", func(t *testing.T) {
		d := isolate(t)
		// The isolated node answers only once the fault has ended.
		end := newestDrill(t, c.host(d.GetNodeId()), (*pb.Drill).GetDone).GetDrill()
		if end.GetId() != d.GetId() || end.GetFailure() != "" {
			t.Errorf("drill %d ended as %v", d.GetId(), end)
		}
	})
	t.Run("the node dies", func(t *testing.T) {
		node := c.host(isolate(t).GetNodeId())
		kill(t, node.node)
		c.as(t).leader(node)
		if newestDrill(t, c.but(node)[0], func(*pb.Drill) bool { return true }).GetDrill().GetDone() {
			t.Log("the drill ended before its node was killed")
			return
		}
		refusedWith(hactl{t, flags}, "switchover", "another drill")
		c.as(t).startNode(node)
		end := newestDrill(t, c.but(node)[0], (*pb.Drill).GetDone).GetDrill()
		if !strings.Contains(end.GetFailure(), "interrupted") {
			t.Errorf("the drill ended as %v", end)
		}
	})
}

// refusedWith waits until the preconditions of a drill fail with a text. Without --yes, no drill
// starts.
func refusedWith(h hactl, fault, text string) {
	h.t.Helper()
	eventually(h.t, "the refusal of "+fault, func() error {
		if r := h.run("drill", "--fault", fault); r.code == 0 || !strings.Contains(r.stderr, text) {
			return errors.New(r.String())
		}
		return nil
	})
}

func TestDrill_Refused(t *testing.T) {
	t.Parallel()
	// Long timeouts keep a busy machine from moving the primary.
	c := newCluster(t, options{models: true, profile: "wan"})
	h := hactl{t, []string{"--endpoints", strings.Join(c.endpoints(), ",")}}
	refusedWith(h, "switchover", "repeat it with --yes")
	refusedWith(h, "kill-server", "did not start its model server")
	eventually(t, "the refusal of a failing probe", func() error {
		r := h.run("drill", "--yes", "--fault", "switchover", "--probe", "http://"+c.hosts[0].web+"/missing")
		if r.code != 1 || !strings.Contains(r.stderr, "the probe fails before the drill: HTTP status 404") {
			return errors.New(r.String())
		}
		return nil
	})

	primary, _ := c.serving(0)
	for _, standby := range c.but(primary) {
		kill(t, standby.model)
	}
	for fault, name := range map[pb.DrillFault]string{
		pb.DrillFault_DRILL_FAULT_SWITCHOVER:   "switchover",
		pb.DrillFault_DRILL_FAULT_KILL_SERVER:  "kill-server",
		pb.DrillFault_DRILL_FAULT_ISOLATE_NODE: "isolate-node",
	} {
		refusedWith(h, name, "no standby is eligible")
		for _, node := range c.hosts { // the nodes refuse too, not only hactl
			eventually(t, "the refusal by "+node.id, func() error {
				_, err := pb.NewDrillServiceClient(node.conn).StartDrill(within(t), &pb.StartDrillRequest{Fault: fault})
				if !errors.Is(hastate.FromStatus(err), hastate.ErrPrecondition) ||
					!strings.Contains(err.Error(), "no standby is eligible") {
					return fmt.Errorf("%s: got %w", name, err)
				}
				return nil
			})
		}
	}
	eventually(t, "no record of a drill", func() error {
		resp, err := pb.NewDrillServiceClient(primary.conn).GetDrill(within(t), &pb.GetDrillRequest{})
		if !errors.Is(hastate.FromStatus(err), hastate.ErrNotFound) {
			return fmt.Errorf("got %v, %w", resp, err)
		}
		return nil
	})
}
