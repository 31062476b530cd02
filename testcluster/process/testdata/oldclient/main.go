// SPDX-License-Identifier: Apache-2.0

// Command oldclient is built against the released Go client by TestUpgrade. Its arguments are
// the endpoints. It appends to sessions until SIGTERM, then reads them back and watches one.
// It prints "SESSION OFFSET DATA" for each acknowledged append.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	writers = 4
	timeout = time.Minute
	// appendsPerSession keeps each value below the size limit.
	appendsPerSession = 500
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run() error {
	stop, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	c, err := client.Dial(client.Options{Endpoints: os.Args[1:], Name: "oldclient"})
	if err != nil {
		return err
	}
	g, stop := errgroup.WithContext(stop)
	for w := range writers {
		g.Go(func() error {
			for n := 0; stop.Err() == nil; n++ {
				if err := fill(stop, c.Sessions("load"), fmt.Sprintf("w%d-%d", w, n)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return errors.Join(watch(c), c.Close())
}

// fill appends to one session and reads it back. The client retries across restarts of nodes, so
// every error is a failure.
func fill(stop context.Context, sessions *client.Sessions, id string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*timeout)
	defer cancel()
	if _, err := sessions.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: id}}); err != nil {
		return fmt.Errorf("create %s: %w", id, err)
	}
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	var value string
	for i := 0; i < appendsPerSession && stop.Err() == nil; i++ {
		data := fmt.Sprintf("%d,", i)
		if _, err := sessions.Append(ctx, &pb.AppendRequest{Id: id, Offset: uint64(len(value)), Data: []byte(data)}); err != nil {
			return fmt.Errorf("append to %s: %w", id, err)
		}
		fmt.Println(id, len(value), data)
		value += data
		<-tick.C
	}
	s, err := sessions.Get(ctx, id, pb.ReadLevel_READ_LEVEL_UNSPECIFIED)
	if err == nil && string(s.GetValue()) != value {
		err = fmt.Errorf("%s holds %q, want %q", id, s.GetValue(), value)
	}
	return err
}

// watch checks the streaming calls: the primary, and a change of a session.
func watch(c *client.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	primaries, err := c.WatchPrimary(ctx, "")
	if err != nil {
		return err
	}
	if p := <-primaries; p.Epoch == 0 {
		return fmt.Errorf("watch the primary: got %+v", p)
	}
	sessions := c.Sessions("watched")
	first, err := sessions.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: "first"}})
	if err != nil {
		return err
	}
	if _, err := sessions.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: "second"}}); err != nil {
		return err
	}
	seen := errors.New("seen")
	if err := sessions.Watch(ctx, "second", first.GetRevision(), func(client.SessionChange) error { return seen }); !errors.Is(err, seen) {
		return fmt.Errorf("watch sessions: %v", err)
	}
	return nil
}
