// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const writerCount, valueBytes = 32, 256

// load has writers that each overwrite one session with a rising number.
type load struct {
	cancel  context.CancelFunc
	running sync.WaitGroup
	// acked has the time of each acknowledged write, by writer. Write n has the number n+1.
	acked [writerCount][]time.Time
}

func sessionID(writer int) string { return fmt.Sprint("writer-", writer) }

func startLoad(ctx context.Context, c *client.Client) *load {
	l := &load{}
	ctx, l.cancel = context.WithCancel(ctx)
	for w := range writerCount {
		l.running.Go(func() {
			for ctx.Err() == nil {
				value := make([]byte, valueBytes)
				binary.BigEndian.PutUint32(value, uint32(len(l.acked[w])+1)) //nolint:gosec // a few minutes of writes
				_, err := c.Sessions(group).Put(ctx, &pb.PutRequest{
					Session: &pb.Session{Id: sessionID(w), Value: value},
				})
				if err == nil {
					l.acked[w] = append(l.acked[w], time.Now())
				}
			}
		})
	}
	return l
}

// stop returns the number of acknowledged writes.
func (l *load) stop() (writes int) {
	l.cancel()
	l.running.Wait()
	for _, times := range l.acked {
		writes += len(times)
	}
	return writes
}

// lost counts the acknowledged writes that the cluster lacks, and how long before end the first
// of them was acknowledged.
func (l *load) lost(
	ctx context.Context,
	c *client.Client,
	end time.Time,
) (writes int, window time.Duration, err error) {
	for w, times := range l.acked {
		s, err := c.Sessions(group).Get(ctx, sessionID(w), pb.ReadLevel_READ_LEVEL_UNSPECIFIED)
		if err != nil {
			return 0, 0, err
		}
		if kept := int(binary.BigEndian.Uint32(s.GetValue())); kept < len(times) {
			writes, window = writes+len(times)-kept, max(window, end.Sub(times[kept]))
		}
	}
	return writes, window, nil
}
