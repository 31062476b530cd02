// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/testutil/signals"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// What the nodes are told of real servers. A look may take realTimeout, and three in a row must
	// fail.
	realTimeout = time.Second
	// A canary is sent each realCanary, may take realIdle, and two in a row must fail.
	realCanary, realIdle = time.Second, 2 * time.Second
	// realSlack is what a failover may take besides. With it Ollama's still comes before the 10 s
	// after which that itself looks after a runner.
	realSlack = 3 * time.Second
	// endless is an answer of so many tokens that nobody waits for its end.
	endless = 1_000_000
)

// realServers are three nodes that have each started a real model server.
type realServers struct {
	*servers
	// gates and apis are by node: where clients ask, and where the server listens.
	gates, apis map[string]string
	// sign is the name of a variable that all processes of a server have in their environment, with
	// its address.
	sign string
	// parts are words on the command lines of a server's processes, its first one first.
	parts []string
	// path and body ask for a text of so many tokens, and read takes one line of the answer.
	path string
	body func(tokens int) object
	read func(s *spoken, line []byte) error
	// hostHeader is the name by which clients reach the gates; empty: their address.
	hostHeader string
	// rate is how many tokens a server has written in a second.
	rate float64
}

// startReal starts the nodes. command is that of the server that listens on an address, with its
// environment before it.
func startReal(t *testing.T, r *realServers, args []string, command func(id, address string) []string) {
	r.gates, r.apis = map[string]string{}, map[string]string{}
	// A busy machine is not to end a lease.
	r.servers = &servers{
		late: wait.Lateness(t),
		cluster: newCluster(t, options{profile: election.Wan.Name, nodeArgs: func(id string) []string {
			at := addresses(t, 2)
			r.gates[id], r.apis[id] = at[0], at[1]
			all := append([]string{
				"--gate-listen", at[0], "--instance-target", "http://" + at[1], "--instance-address", at[1],
				"--instance-interval", "100ms", "--instance-timeout", realTimeout.String(), "--instance-fail-after",
				"3",
				"--instance-canary-interval", realCanary.String(), "--instance-canary-failures", "2",
				"--instance-stall-idle", realIdle.String(), "--instance-stall-prefill", "2m",
			}, args...)
			return append(append(all, "--", "env", r.sign+"="+at[1]), command(id, at[1])...)
		}}),
	}
}

// act is something that is done to the servers. It returns two columns of a table: what came of it,
// and why.
type act struct {
	name string
	play func(t *testing.T) string
}

// play plays acts one after the other and logs the table.
func play(t *testing.T, acts []act) {
	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "what\toutcome\twhy\n")
	for _, s := range acts {
		outcome := "" // of one that was not asked for
		ok := t.Run(s.name, func(t *testing.T) {
			outcome = "FAILED, see above\t"
			outcome = s.play(t)
		})
		if outcome != "" {
			fmt.Fprintf(w, "%s\t%s\n", s.name, outcome)
		}
		if !ok {
			break // what follows would only wait for what is broken
		}
	}
	_ = w.Flush() // it is in memory
	t.Logf("\n%s", table.String())
}

// pid finds the process of a host's server with a word on its command line.
func (r *realServers) pid(t *testing.T, h *host, word string) int {
	t.Helper()
	var pid int
	eventually(t, "the process "+word, func() error {
		found := r.processes(h)
		for _, line := range found {
			if id, command, _ := strings.Cut(line, " "); strings.Contains(command, word) {
				var err error
				pid, err = strconv.Atoi(id)
				return err
			}
		}
		return fmt.Errorf("there are %q", found)
	})
	return pid
}

// processes are those of a host's server.
func (r *realServers) processes(h *host) []string { return marked(r.sign + "=" + r.apis[h.id]) }

// server is the first process of a host's server, as text for comparisons all of them.
func (r *realServers) server(t *testing.T, h *host) int { return r.pid(t, h, r.parts[0]) }

func (r *realServers) all(t *testing.T, h *host) string {
	t.Helper()
	var pids []int
	for _, part := range r.parts {
		pids = append(pids, r.pid(t, h, part))
	}
	return fmt.Sprint(pids)
}

// spoken is an answer as its client has seen it.
type spoken struct {
	pieces int
	// text is what it says, where a test compares that.
	text string
	// done: it had its last line; count and rate are what that says of tokens.
	done  bool
	count int
	rate  float64
	err   error
	ended time.Time
}

// speak asks for a text of so many tokens through the gate of a host. begun is closed at the first
// piece.
func (r *realServers) speak(ctx context.Context, h *host, tokens int, begun chan<- struct{}) (s spoken) {
	resp, err := postToHost(ctx, "http://"+r.gates[h.id]+r.path, r.hostHeader, r.body(tokens))
	if err != nil {
		return spoken{err: err}
	}
	defer func() { _ = resp.Body.Close() }() // it was read as far as it goes
	lines := bufio.NewScanner(resp.Body)
	lines.Buffer(nil, 1<<24) // the last line of Ollama has all tokens
	for lines.Scan() {
		if len(lines.Bytes()) == 0 {
			continue
		}
		s.err = r.read(&s, lines.Bytes())
		if s.err != nil {
			return s
		}
		if s.pieces == 0 && begun != nil {
			close(begun)
		}
		s.pieces++
	}
	s.err = lines.Err()
	if s.err == nil && !s.done {
		s.err = io.ErrUnexpectedEOF
	}
	return s
}

// whole checks that an answer is.
func (s spoken) whole(t *testing.T, tokens int) {
	t.Helper()
	if s.err != nil || !s.done || s.count != tokens {
		t.Errorf("%+v, %v; want all of %d tokens", s, s.err, tokens)
	}
}

func (r *realServers) answers(t *testing.T) string {
	const tokens = 200
	begun := time.Now()
	s := r.speak(within(t), r.hosts[0], tokens, nil)
	s.whole(t, tokens)
	r.rate = s.rate
	return fmt.Sprintf("%d tokens after %v\t%.0f a second",
		s.count, time.Since(begun).Round(10*time.Millisecond), s.rate)
}

// background has an answer under way until the test ends.
func (r *realServers) background(t *testing.T, tokens int) <-chan spoken {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	answer, begun := make(chan spoken, 1), make(chan struct{})
	go func() {
		s := r.speak(ctx, r.hosts[0], tokens, begun)
		s.ended = time.Now()
		answer <- s
	}()
	t.Cleanup(cancel)
	select {
	case <-begun:
	case s := <-answer:
		t.Fatalf("it has ended: %+v", s)
	}
	return answer
}

// switchover: the answer that is under way is given to its end, and the server need not be killed
// for that.
func (r *realServers) switchover(t *testing.T) string {
	h, epoch := r.primary(t, r.hosts[0], 0)
	before := r.all(t, h)
	r.drain(t, patience)
	tokens := min(max(int(r.rate), 50), 2000) // a second or two
	answer := r.background(t, tokens)
	if err := r.switchOver(t); err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	s := <-answer
	s.whole(t, tokens)
	if next, _ := r.primary(t, r.hosts[0], epoch); next == h {
		t.Errorf("%s serves again", h.id)
	}
	r.as(t).ready(len(r.hosts))
	if after := r.all(t, h); after != before {
		t.Errorf("a server that had finished its work was started anew: its processes were %s and are %s",
			before, after)
	}
	return fmt.Sprintf("whole, another serves %v after its end\t%s",
		now.Sub(s.ended).Round(10*time.Millisecond), r.ended(t, epoch))
}

// drain is how long a switchover waits for answers.
func (r *realServers) drain(t *testing.T, d time.Duration) {
	t.Helper()
	hactl{t, []string{"--endpoints", strings.Join(r.endpoints(), ",")}}.ok("group", "set", "--drain", d.String())
}

func (r *realServers) switchOver(t *testing.T) error {
	t.Helper()
	return r.client.Call(within(t), client.Once, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		_, err := pb.NewGroupServiceClient(cc).Switchover(ctx, &pb.SwitchoverRequest{})
		return err
	})
}

func (r *realServers) serverKilled(t *testing.T) string {
	h, epoch := r.primary(t, r.hosts[0], 0)
	last := r.pid(t, h, r.parts[len(r.parts)-1])
	begun := time.Now()
	signals.Send(t, r.server(t, h), syscall.SIGKILL)
	outcome := r.replaced(t, h, epoch, begun, election.Wan.Lease/2) // nobody waits for its end
	eventually(t, "the end of all its processes", func() error {
		if lives(last) {
			return errors.New("one has outlived its server")
		}
		return nil
	})
	return outcome
}

func (r *realServers) serverFrozen(t *testing.T) string {
	h, epoch := r.primary(t, r.hosts[0], 0)
	begun := time.Now()
	frozen := r.server(t, h)
	signals.Send(t, frozen, syscall.SIGSTOP)
	outcome := r.takenOver(t, h, epoch, begun, 3*realTimeout+realSlack)

	// A server that is only silent has its stall.prefill to respond again, and at least two minutes.
	eventuallyWithin(t, 2*time.Minute+patience, "the restart of the frozen server", func() error {
		if lives(frozen) {
			return errors.New("it still runs")
		}
		return nil
	})
	r.settled(t)
	return outcome
}

func (r *realServers) nodeStopped(t *testing.T) string {
	h, epoch := r.primary(t, r.hosts[0], 0)
	begun := time.Now()
	send(t, h.node, syscall.SIGTERM)
	stopped(t, h)
	took := time.Since(begun)
	if left := r.processes(h); len(left) > 0 {
		t.Errorf("the node has left %q", left)
	}
	r.primary(t, r.but(h)[0], epoch)
	r.as(t).startNode(h)
	r.as(t).ready(len(r.hosts))
	return fmt.Sprintf("nothing is left after %v, a standby when it is started\t%s",
		took.Round(10*time.Millisecond), r.ended(t, epoch))
}

func (r *realServers) nodeKilled(t *testing.T) string {
	h, epoch := r.primary(t, r.hosts[0], 0)
	begun := time.Now()
	kill(t, h.node)
	eventually(t, "the end of all processes of "+h.id, func() error {
		if left := r.processes(h); len(left) > 0 {
			return fmt.Errorf("%q", left)
		}
		return nil
	})
	took := time.Since(begun)
	r.primary(t, r.but(h)[0], epoch)
	return fmt.Sprintf("nothing is left after %v, another serves after %v\t%s",
		took.Round(10*time.Millisecond), time.Since(begun).Round(10*time.Millisecond), r.ended(t, epoch))
}
