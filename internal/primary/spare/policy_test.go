// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"fmt"
	"testing"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const sec = time.Second

var zero = time.Unix(1e9, 0)

// idleSpare has started in a minute before.
func idleSpare(group, node, gpu string) *pb.Spare {
	return &pb.Spare{Group: group, NodeId: node, Gpus: gpu, Locks: []string{gpu}, State: StandingBy, LastStartMs: 60000}
}

func busySpare(group, node, gpu string, need pb.SpareNeed) *pb.Spare {
	s := idleSpare(group, node, gpu)
	s.State, s.Need, s.Holds = Serving, need, true
	return s
}

func TestDecide_Losses(t *testing.T) {
	well, lost := Server{Node: "w"}, Server{Node: "l", Down: time.Minute}
	restart := func(down, usual time.Duration) Server {
		return Server{Node: "r", Down: down, Restarting: true, LastStart: usual}
	}
	blocked, failed := idleSpare("g", "a", "1"), idleSpare("g", "a", "1")
	blocked.RivalNeed, failed.Failure = noServer, "it exited"
	for name, c := range map[string]struct {
		self    *pb.Spare
		servers []Server
		spares  []*pb.Spare
		want    pb.SpareNeed
		awaited string
	}{
		"all are well":                   {servers: []Server{well}},
		"the only server is lost":        {servers: []Server{lost}, want: noServer},
		"one of two is lost":             {servers: []Server{well, lost}, want: lostServer},
		"one of two has a short gap":     {servers: []Server{well, {Down: 5 * sec}}},
		"the only one has a short gap":   {servers: []Server{{Down: sec / 2}}},
		"a restart as fast as the spare": {servers: []Server{restart(2*sec, time.Minute)}, awaited: "r", want: racing},
		"a first start":                  {servers: []Server{restart(2*sec, 0)}, awaited: "r", want: racing},
		"a slower restart":               {servers: []Server{restart(2*sec, 3*time.Minute)}, awaited: "r", want: noServer},
		"a slower restart near its end":  {servers: []Server{restart(150*sec, 3*time.Minute)}, awaited: "r", want: racing},
		"an overdue restart":             {servers: []Server{restart(100*sec, time.Minute)}, awaited: "r", want: noServer},
		"a restart beside a server":      {servers: []Server{well, restart(20*sec, time.Minute)}},
		"a race takes no GPU that is in use": {
			servers: []Server{restart(2*sec, time.Minute)},
			spares:  []*pb.Spare{busySpare("h", "z", "0", load)},
			awaited: "r",
		},
		"one spare races": {
			servers: []Server{restart(2*sec, time.Minute)},
			spares:  []*pb.Spare{idleSpare("g", "a", "1")},
			awaited: "r",
		},
		"a start after a failed one is awaited": {
			servers: []Server{{Node: "r", Down: time.Hour, Starting: true}},
			spares:  []*pb.Spare{busySpare("h", "z", "0", noServer)},
			awaited: "r",
		},
		"it serves during a restart": {
			self:    busySpare("g", "s", "0", noServer),
			servers: []Server{restart(50*sec, time.Minute)},
			awaited: "r",
			want:    noServer,
		},
		"a crash while it leaves": {
			self:    &pb.Spare{State: Leaving, Holds: true, LastStartMs: 60000},
			servers: []Server{restart(sec, time.Minute)},
			awaited: "r",
			want:    noServer,
		},
		"another spare comes first": {servers: []Server{lost}, spares: []*pb.Spare{idleSpare("g", "a", "1")}},
		"another spare comes later": {
			servers: []Server{lost},
			spares:  []*pb.Spare{idleSpare("g", "z", "1")},
			want:    noServer,
		},
		"another spare has no GPU": {servers: []Server{lost}, spares: []*pb.Spare{blocked}, want: noServer},
		"another spare has failed": {servers: []Server{lost}, spares: []*pb.Spare{failed}, want: noServer},
		"another spare replaces one": {
			servers: []Server{lost, lost},
			spares:  []*pb.Spare{busySpare("g", "z", "1", noServer)},
			want:    lostServer,
		},
		"it takes the GPU from load": {
			servers: []Server{well, lost},
			spares:  []*pb.Spare{busySpare("h", "a", "0", load)},
			want:    lostServer,
		},
		"it takes the GPU from a loss": {
			servers: []Server{lost},
			spares:  []*pb.Spare{busySpare("h", "a", "0", lostServer)},
			want:    noServer,
		},
		"an equal need keeps the GPU": {
			servers: []Server{lost},
			spares:  []*pb.Spare{busySpare("h", "z", "0", noServer)},
		},
		"it keeps the GPU at equal need": {
			self:    busySpare("g", "s", "0", noServer),
			servers: []Server{lost},
			spares:  []*pb.Spare{{Group: "h", NodeId: "a", Locks: []string{"0"}, Need: noServer}},
			want:    noServer,
		},
		"it yields to a greater need": {
			self:    busySpare("g", "s", "0", lostServer),
			servers: []Server{well, lost},
			spares:  []*pb.Spare{{Group: "h", Locks: []string{"0"}, Need: noServer}},
		},
		"another GPU's need is not a rival": {
			servers: []Server{well, lost},
			spares:  []*pb.Spare{busySpare("h", "a", "1", noServer)},
			want:    lostServer,
		},
	} {
		if c.self == nil {
			c.self = idleSpare("g", "s", "0")
		}
		var p Policy
		d := p.Decide(zero, c.self, View{Current: true, Servers: c.servers, Spares: c.spares}, NoBackoff)
		if d.Need != c.want || d.Awaited != c.awaited {
			t.Errorf("%s: %+v, want %v and %q", name, d, c.want, c.awaited)
		}
	}
}

// script is a spare that starts and stops at once.
type script struct {
	Policy
	self *pb.Spare
	now  time.Time
}

// until returns how long it takes for the need to change, at most an hour.
func (s *script) until(v View) (time.Duration, pb.SpareNeed) {
	began, before := s.now, s.self.GetNeed()
	for ; s.now.Sub(began) < time.Hour; s.now = s.now.Add(sec) {
		need := s.Decide(s.now, s.self, v, NoBackoff).Need
		s.self = busySpare("g", "s", "0", need)
		if need == noNeed {
			s.self = idleSpare("g", "s", "0")
		}
		if need != before {
			break
		}
	}
	return s.now.Sub(began), s.self.GetNeed()
}

func TestDecide_OverTime(t *testing.T) {
	well, lost := []Server{{}}, []Server{{Down: time.Minute}}
	s := &script{self: idleSpare("g", "s", "0"), now: zero}
	for i, step := range []struct {
		v     View
		after time.Duration
		want  pb.SpareNeed
	}{
		{View{Servers: lost}, time.Hour, noNeed}, // no quorum
		{View{Current: true, Servers: lost}, 0, noServer},
		{View{Servers: well}, time.Hour, noServer},
		{View{Current: true, Servers: lost, Queued: true, Running: 4}, time.Hour, noServer},
		{View{Current: true, Servers: well}, 0, settling},
		{View{Current: true, Servers: well}, settleTime, noNeed},
		{View{Current: true, Servers: well, Running: 4}, time.Hour, noNeed}, // full, without a queue
		{View{Current: true, Servers: well, Queued: true, Running: 4}, maxQueued, load},
		{View{Current: true, Servers: well}, minStay, noNeed},
		{View{Current: true, Servers: well, Queued: true, Running: 4}, maxQueued, load},
		{View{Current: true, Servers: well, Running: 5}, time.Hour, load}, // no queue, thanks to the spare
		{View{Current: true, Servers: well, Running: 4}, quietTime, noNeed},
	} {
		if after, need := s.until(step.v); need != step.want || (after-step.after).Abs() > sec {
			t.Fatalf("step %d: %v after %v, want %v after %v", i, need, after, step.want, step.after)
		}
	}
}

func TestUncovered(t *testing.T) {
	voter := func(host string) *pb.Member {
		return &pb.Member{NodeId: host, Address: host + ":1", Role: pb.MemberRole_MEMBER_ROLE_VOTER, Reachable: true}
	}
	members := []*pb.Member{voter("1"), voter("2"), voter("3"), voter("w"), voter("x")}
	var instances []*pb.Instance
	var spares []*pb.Spare
	add := func(group, host, gpu string) {
		node := group + host + gpu
		members = append(members, &pb.Member{NodeId: node, Address: host + ":2"})
		if gpu != "" {
			spares = append(spares, idleSpare(group, node, host+gpu))
		} else {
			instances = append(instances, &pb.Instance{
				Group:  group,
				NodeId: node,
				State:  pb.InstanceState_INSTANCE_STATE_READY,
			})
		}
	}
	expect := func(want string) {
		t.Helper()
		if got := fmt.Sprint(Uncovered(instances, spares, members)); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
	add("a", "1", "")
	add("b", "2", "")
	add("plain", "2", "")
	add("a", "3", "0")
	add("b", "3", "0")
	expect("map[a:[1 and 2 1 and 3] b:[1 and 2 2 and 3]]")
	spares[1].LastStartMs = 0
	expect("map[a:[1 and 3] b:[2]]")
	spares[1].LastStartMs = 1
	add("a", "4", "0")
	expect("map[b:[1 and 2 2 and 3]]") // a may take the GPU that b needs
	spares[1].Need = noServer
	expect("map[b:[2 and 3]]") // it has that GPU already
	spares[1].Need = noNeed
	add("b", "4", "0")
	expect("map[]")

	// With a voter down, the loss of two more costs the quorum, and no spare starts.
	members[4].Reachable = false
	expect("map[a:[1 and 2 1 and 3 1 and w] b:[1 and 2 2 and 3 2 and w]]")
	spares[2].State = Serving
	spares[2].Need = noServer
	expect("map[b:[1 and 2 2 and 3 2 and w]]")
}
