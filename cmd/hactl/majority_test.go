// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Without a majority nothing can happen: commands say so and who is missing, and show what one node
// knows.
func TestMajority_Lost(t *testing.T) {
	t.Parallel()
	n := newFakeNode()
	n.leaderless, n.alone = true, true
	addr := n.serve(t)
	var running sync.WaitGroup
	for _, c := range []struct{ args, shows, next string }{
		{"switchover chat", "", "nothing was done: "},
		{"failover chat --yes", "", "nothing was done: "},
		{"history chat", "kernel update", ""},
		{"member list", "n3", ""},
		{"group pause chat", "", "nothing was done: "},
	} {
		running.Go(func() {
			var out, errs bytes.Buffer
			code := run(
				t.Context(),
				append(strings.Fields(c.args), "--endpoints", addr),
				strings.NewReader(""),
				&out,
				&errs,
			)
			text := errs.String()
			if code != exitNoLeader ||
				!strings.Contains(text,
					"the quorum is lost: of 3 voters n2 and n3 do not answer n1\nnext: "+c.next+"start n2 and n3") {
				t.Errorf("%s: exit code %d, %s", c.args, code, text)
			}
			if !strings.Contains(out.String(), c.shows) || c.shows == "" && out.Len() > 0 {
				t.Errorf("%s shows %q", c.args, out.String())
			}
		})
	}
	running.Wait()
	for _, args := range [][]string{{"history", "chat"}, {"member", "list"}} {
		code, out, errs := runHere(t, nil, append(args, "--local", "--endpoints", addr)...)
		if code != 0 || !strings.Contains(out, "n2") {
			t.Errorf("%v --local: exit code %d, %s %s", args, code, out, errs)
		}
	}
}

// Who is told to start nodes has to know what to do if they are lost for good. A node that was
// removed misses none.
func TestStatus_WhatNext(t *testing.T) {
	for alone, want := range map[bool]string{
		true:  "start the nodes that do not answer",
		false: "fix the problems listed",
	} {
		n := newFakeNode()
		n.leaderless, n.alone = true, alone
		code, _, errs := runHere(t, nil, "status", "--endpoints", n.serve(t))
		if code != exitNoLeader ||
			!strings.Contains(errs, "next: "+want) ||
			strings.Contains(errs, "hactl snapshot save --help") != alone {
			t.Errorf("others are missing %v: exit code %d, %s", alone, code, errs)
		}
	}
}

// TestStatus_WhoLostItsData: that node knows of no cluster, and is not asked how that stands if
// another one answers.
func TestStatus_WhoLostItsData(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	empty, left := newFakeNode(), newFakeNode()
	empty.id, empty.leaderless, empty.lost = "n2", true, true
	left.leaderless, left.alone = true, true
	code, out, errs := runHere(t, nil, "status", "--endpoints", empty.serve(t)+","+left.serve(t))
	if code != exitNoLeader ||
		!strings.Contains(out, "n3") ||
		!strings.Contains(errs, "start the nodes that do not answer") {
		t.Errorf("exit code %d, %s%s", code, out, errs)
	}
}

// The kernel takes connections for a process that is stopped: people are told to look there, not
// what became of the last connection.
func TestEndpoints_Frozen(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	frozen, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = frozen.Close() }()
	address := frozen.Addr().String()
	code, _, errs := runHere(t, nil, "status", "--timeout", "100ms", "--endpoints", address)
	if code != exitFailed ||
		!strings.Contains(errs,
			address+" accepts connections but does not respond\nnext: the process or host may be hung") {
		t.Errorf("exit code %d, %s", code, errs)
	}
}

// Who names the wrong port, or a URL, is told what to name.
func TestEndpoints_Wrong(t *testing.T) {
	t.Parallel()
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	address := web.Listener.Addr().String()
	// A gate speaks HTTP/2, too, and refuses calls that are for a node.
	gate := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set("Grpc-Status", strconv.Itoa(int(codes.InvalidArgument)))
	}))
	gate.Config.Protocols = new(http.Protocols)
	gate.Config.Protocols.SetHTTP1(true)
	gate.Config.Protocols.SetUnencryptedHTTP2(true)
	gate.Start()
	defer gate.Close()
	for _, c := range []struct {
		endpoint, says string
		code           int
	}{
		{
			gate.Listener.Addr().String(),
			" is an HTTP port, not the gRPC port of a node\nnext: use the port of hanode's --listen",
			exitFailed,
		},
		{
			address,
			address + " is an HTTP port, not the gRPC port of a node\nnext: use the port of hanode's --listen",
			exitFailed,
		},
		{web.URL + "/x", "is a URL, but host:port is expected\nnext: write " + address, exitUsage},
		{"nonsense", "is not host:port", exitUsage},
	} {
		for _, args := range [][]string{{"status"}, {"watch"}} {
			code, _, errs := runHere(t, nil, append(args, "--endpoints", c.endpoint)...)
			if code != c.code || !strings.Contains(errs, c.says) {
				t.Errorf("%v at %s: exit code %d, %s", args, c.endpoint, code, errs)
			}
		}
	}
}

// The client says of each attempt what has become of it: people are told once that they wait.
func TestHints(t *testing.T) {
	for want, err := range map[string]error{
		"":                                 errors.New("connection refused"),
		"waiting for a leader":             &hastate.NotLeaderError{},
		"waiting for the original cluster": &hastate.OtherClusterError{},
	} {
		var out bytes.Buffer
		a := &app{err: &out}
		log := a.logger().With("watch", "groups")
		for range 3 {
			log.Warn("watch broke", "endpoint", "n1", "error", err)
		}
		if got := out.String(); !strings.HasPrefix(got, want) || strings.Count(got, "\n") != min(len(want), 1) {
			t.Errorf("%v: %q", err, got)
		}
	}
}

func TestLacksMajority(t *testing.T) {
	for _, c := range []struct {
		leader  string
		members string // v: a voter that answers, x: one that does not, r: a replica that does not
		lost    bool
	}{
		{"", "vxx", true},
		{"", "vvx", false},
		{"", "vvxx", true},
		{"", "vvxrrr", false},
		{"", "v", false},
		{"", "", false},
		{"n2", "vxx", false},
	} {
		st := &pb.StatusResponse{LeaderId: c.leader}
		for _, m := range c.members {
			role := pb.MemberRole_MEMBER_ROLE_VOTER
			if m == 'r' {
				role = pb.MemberRole_MEMBER_ROLE_REPLICA
			}
			st.Members = append(st.Members, &pb.Member{Role: role, Reachable: m == 'v'})
		}
		if got := lacksMajority(st); (got != nil) != c.lost {
			t.Errorf("%q, led by %q: %v", c.members, c.leader, got)
		}
	}
}

// The kernel accepts for a process that is stopped: a command that has its answer does not wait for
// what that one would say.
func TestSpeaksHTTP_EndsWithItsContext(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var accepting sync.WaitGroup
	accepting.Go(func() {
		conn, err := l.Accept()
		cancel()
		if err == nil {
			_, _ = io.Copy(io.Discard, conn) // until the other side has closed
			_ = conn.Close()
		}
	})
	if isWeb, err := speaksHTTP(ctx, l.Addr().String()); isWeb || err == nil {
		t.Errorf("%v, %v", isWeb, err)
	}
	accepting.Wait()
}
