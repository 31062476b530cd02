// SPDX-License-Identifier: Apache-2.0

package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// errEnough ends a watch.
var errEnough = errors.New("enough")

func TestSessions_Watch(t *testing.T) {
	cluster := newFakeCluster("c1")
	n1, n2 := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
	c := dial(t, client.Options{}, n1, n2)
	s := c.Sessions("g")
	if _, err := s.Put(t.Context(), put("a")); err != nil {
		t.Fatal(err)
	}
	var got []string
	err := s.Watch(t.Context(), "", 0, func(change client.SessionChange) error {
		if change.Resync {
			got = append(got, "resync")
			return nil
		}
		if change.Event == nil {
			return nil
		}
		got = append(got, change.Event.GetSession().GetId())
		switch len(got) {
		case 1:
			// The watch goes on at the other node, with what comes next.
			n1.server.Stop()
			_, err := s.Put(t.Context(), put("b"))
			return err
		case 2:
			// The other node has forgotten the revision to go on from.
			cluster.mu.Lock()
			cluster.bump()
			cluster.oldest = cluster.revision + 10
			cluster.mu.Unlock()
			return nil
		}
		return errEnough
	})
	if !errors.Is(err, errEnough) {
		t.Fatal(err)
	}
	if fmt.Sprint(got) != "[a b resync a]" {
		t.Errorf("got %v", got)
	}
}

// An idle watch stays where it is as long as its node answers, and no longer.
func TestSessions_Watch_Idle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFakeCluster("c1")
		n1, n2 := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
		c := dial(t, client.Options{AttemptTimeout: 200 * time.Millisecond}, n1, n2)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() {
			ended <- c.Sessions("g").Watch(ctx, "", 0, func(client.SessionChange) error { return nil })
		}()
		wait.Until(t, 10*time.Second, func() error {
			if asked := n1.called("Status") + n2.called("Status"); asked < 2 {
				return fmt.Errorf("asked %d times whether it answers", asked)
			}
			return nil
		})
		if watches := n1.called("SharedWatch"); watches != 1 || n2.called("SharedWatch") != 0 {
			t.Errorf("%d and %d watches", watches, n2.called("SharedWatch"))
		}
		n1.hang(true)
		wait.Until(t, 10*time.Second, func() error {
			if n2.called("SharedWatch") == 0 {
				return errors.New("the watch is still at the hung node")
			}
			return nil
		})
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
	})
}

// TestSessions_Watch_Shared: the watches of a client share a stream. Each is told of its own
// sessions, also while the function of another one does not return; one that the node refuses
// ends alone; the stream ends with the last.
func TestSessions_Watch_Shared(t *testing.T) {
	const watches = 20
	cluster := newFakeCluster("c1")
	n := startNode(t, "n1", cluster)
	n.set(bend{refuse: func(req *pb.WatchSessionsRequest) error {
		if req.GetPrefix() == "refused" {
			return &hastate.LimitError{Limit: "watches"}
		}
		return nil
	}})
	c := dial(t, client.Options{}, n)
	s := c.Sessions("g")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var told [watches]atomic.Int64
	ended := make(chan error, watches)
	for i := range watches {
		own := fmt.Sprintf("s%02d", i)
		go func() {
			ended <- s.Watch(ctx, own, 1, func(change client.SessionChange) error {
				if id := change.Event.GetSession().GetId(); id != "" && id != own {
					return fmt.Errorf("%s was told of %s", own, id)
				}
				if change.Event != nil {
					told[i].Add(1)
				}
				if i == 0 {
					<-ctx.Done()
				}
				return nil
			})
		}()
	}
	wait.Until(t, 10*time.Second, func() error {
		if begun := n.called("Begin"); begun != watches {
			return fmt.Errorf("%d have begun", begun)
		}
		return nil
	})
	err := s.Watch(ctx, "refused", 0, func(client.SessionChange) error { return nil })
	if !errors.Is(err, hastate.ErrLimit) {
		t.Fatalf("refused: %v", err)
	}
	for range 3 {
		for i := range watches {
			if _, err := s.Put(t.Context(), put(fmt.Sprintf("s%02d", i))); err != nil {
				t.Fatal(err)
			}
		}
	}
	wait.Until(t, 10*time.Second, func() error {
		for i := range told[1:] {
			if n := told[i+1].Load(); n != 3 {
				return fmt.Errorf("watch %d was told of %d changes", i+1, n)
			}
		}
		return nil
	})
	cancel()
	for range watches {
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	}
	wait.Until(t, 10*time.Second, func() error {
		begun, ended := n.called("SharedWatch"), n.called("SharedWatchEnd")
		if begun != 1 || ended != 1 {
			return fmt.Errorf("%d streams, of which %d have ended", begun, ended)
		}
		return nil
	})
}

// TestSessions_Watch_NotUTF8 is refused at once: it would end what shares its message.
func TestSessions_Watch_NotUTF8(t *testing.T) {
	c := dial(t, client.Options{}, startNode(t, "n1", newFakeCluster("c1")))
	err := c.Sessions("g").Watch(t.Context(), "\xff", 0, func(client.SessionChange) error { return nil })
	if !errors.Is(err, hastate.ErrInvalid) {
		t.Errorf("got %v", err)
	}
}

// An endpoint that refuses the watch is passed over. If all do, the watch ends with the refusal.
func TestSessions_Watch_RefusingEndpoints(t *testing.T) {
	cluster := newFakeCluster("c1")
	n1, n2 := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
	c := dial(t, client.Options{}, n1, n2)
	watch := func() error {
		return c.Sessions("g").Watch(t.Context(), "", 0, func(client.SessionChange) error { return errEnough })
	}
	refusing := bend{shared: status.Error(codes.Unimplemented, "unknown method")}
	n1.set(refusing)
	if err := watch(); !errors.Is(err, errEnough) {
		t.Fatalf("with one that refuses: %v", err)
	}
	wait.Until(t, 10*time.Second, func() error {
		if n2.called("SharedWatchEnd") == 0 {
			return errors.New("the stream still stands")
		}
		return nil
	})
	n2.set(refusing)
	if err := watch(); err == nil || !strings.Contains(err.Error(), "unknown method") {
		t.Fatalf("when all refuse: %v", err)
	}
	n1.set(bend{})
	if err := watch(); !errors.Is(err, errEnough) {
		t.Fatalf("when one accepts again: %v", err)
	}
}
