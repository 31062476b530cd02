// SPDX-License-Identifier: Apache-2.0

//go:build !race

package testcluster

import (
	"runtime"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestAllocationsPerOperation counts the heap allocations of the Go client and three nodes
// together. One client shows the cost of a Raft round, and many that of an item in a batch. The
// limits are about a tenth above the measured values. The race detector would add its own, since it
// defeats sync.Pool.
func TestAllocationsPerOperation(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // so that batch sizes do not depend on the machine
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		makeLead(t, c, c.Members[0])
		for _, m := range c.Members {
			m.Log.Slow(time.Millisecond) // batches form only while a write takes time
		}
		ctx, sessions, value := within(t), c.Client().Sessions(""), make([]byte, 1024)
		write := func(id string) error {
			_, err := sessions.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: id, Value: value}})
			return err
		}
		get := func(id string) error {
			_, err := sessions.Get(ctx, id, pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
			return err
		}
		for _, test := range []struct {
			name          string
			operation     func(id string) error
			clients, runs int
			limit         float64
		}{
			{"write", write, 1, 30, 640},
			{"read", get, 1, 30, 207},
			{"write", write, 256, 8, 91},
			{"read", get, 256, 8, 22},
		} {
			// The lowest of several samples leaves out connection setup and background work.
			var samples []float64
			for range 4 {
				samples = append(samples, testing.AllocsPerRun(test.runs, func() {
					var clients sync.WaitGroup
					for i := range test.clients {
						clients.Go(func() {
							if err := test.operation(strconv.Itoa(i)); err != nil {
								t.Error(err)
							}
						})
					}
					clients.Wait()
				})/float64(test.clients))
			}
			if got := slices.Min(samples); got > test.limit {
				t.Errorf("%.1f allocations per %s with %d clients, want at most %.0f",
					got, test.name, test.clients, test.limit)
			}
		}
	})
}
