// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/transport"
)

// File holds the generation in a data directory. It exists only after a recovery.
const File = "recovery.json"

const generationMetadata = "hastate-generation"

type record struct {
	// Generation is the newest recovery that this node was prepared for, or joined after.
	Generation uint64 `json:"generation"`
	// Recovered is the newest generation known to have replaced the earlier ones.
	Recovered uint64 `json:"recovered"`
}

// Generation is a node's durable place among the recoveries of its cluster. The read methods of a
// nil Generation describe a cluster that was never recovered.
type Generation struct {
	path  string
	raft  atomic.Pointer[raft.Raft]
	saved atomic.Pointer[record]
	// reached is the newest generation that the log is known to have an entry of.
	reached atomic.Uint64
	// writing serializes changes of saved.
	writing sync.Mutex
}

// OpenGeneration reads the file at path, which may be missing.
func OpenGeneration(path string) (*Generation, error) {
	g := &Generation{path: path}
	r := &record{}
	g.saved.Store(r)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return g, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the recovery record: %w", err)
	}
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.DisallowUnknownFields()
	if err := dec.Decode(r); err != nil {
		return nil, fmt.Errorf("recovery record %s is corrupt: %w: restore the file; if it is lost, %s",
			path, err, hastate.AdviceLost)
	}
	return g, nil
}

// Bind supplies Raft once it has started. Until then a node with a generation is pending.
func (g *Generation) Bind(r *raft.Raft) { g.raft.Store(r) }

func (g *Generation) load() record {
	if g == nil {
		return record{}
	}
	return *g.saved.Load()
}

// Current is this node's generation.
func (g *Generation) Current() uint64 { return g.load().Generation }

// Removed reports whether the cluster was recovered without this node.
func (g *Generation) Removed() bool {
	r := g.load()
	return r.Recovered > r.Generation
}

// Pending reports whether this node still lacks the configuration of its generation.
func (g *Generation) Pending() bool { return g.lacks(g.Current()) }

func (g *Generation) lacks(generation uint64) bool {
	if generation == 0 || g.reached.Load() == generation {
		return false
	}
	r := g.raft.Load()
	if r == nil {
		return true
	}
	if _, term := lastEntry(r); term < generation {
		return true
	}
	g.reached.Store(generation)
	return false
}

// Recovered is the newest generation that this node knows to have replaced the earlier ones.
func (g *Generation) Recovered() uint64 {
	r := g.load()
	if g.lacks(r.Generation) {
		return r.Recovered
	}
	return max(r.Recovered, r.Generation)
}

// Hear takes note of a peer's Recovered, and reports whether that has just removed this node.
// A removal takes effect even if it cannot be saved.
func (g *Generation) Hear(recovered uint64) (removed bool, err error) {
	if r := g.load(); recovered <= max(r.Generation, r.Recovered) {
		return false, nil
	}
	g.writing.Lock()
	defer g.writing.Unlock()
	r := g.load()
	if recovered <= max(r.Generation, r.Recovered) { // it was prepared meanwhile
		return false, nil
	}
	removed = !g.Removed()
	r.Recovered = recovered
	g.saved.Store(&r)
	return removed, g.save(r)
}

// Join adopts the generation of the cluster that has admitted this node.
func (g *Generation) Join(generation uint64) error {
	if generation <= g.Current() {
		return nil
	}
	return g.advance(generation, generation)
}

// advance durably moves to a generation. It fails if a newer one is known.
func (g *Generation) advance(generation, recovered uint64) error {
	g.writing.Lock()
	defer g.writing.Unlock()
	if r := g.load(); generation < max(r.Generation, r.Recovered) {
		return errOvertaken
	}
	return g.save(record{Generation: generation, Recovered: max(recovered, g.Recovered())})
}

func (g *Generation) save(r record) error {
	data, err := json.Marshal(r)
	if err == nil {
		err = fsutil.WriteFile(g.path, append(data, '\n'))
	}
	if err != nil {
		return fmt.Errorf("save the recovery record: %w", err)
	}
	g.saved.Store(&r)
	return nil
}

// Outgoing adds this node's generation to a request to a peer.
func (g *Generation) Outgoing(ctx context.Context) context.Context {
	if current := g.Current(); current > 0 {
		return metadata.AppendToOutgoingContext(ctx, generationMetadata, strconv.FormatUint(current, 10))
	}
	return ctx
}

// DialOptions apply Outgoing to all calls of a connection.
func (g *Generation) DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(
			func(
				ctx context.Context,
				method string,
				req, reply any,
				cc *grpc.ClientConn,
				invoke grpc.UnaryInvoker,
				opts ...grpc.CallOption,
			) error {
				return invoke(g.Outgoing(ctx), method, req, reply, cc, opts...)
			},
		),
		grpc.WithChainStreamInterceptor(
			func(
				ctx context.Context,
				desc *grpc.StreamDesc,
				cc *grpc.ClientConn,
				method string,
				open grpc.Streamer,
				opts ...grpc.CallOption,
			) (grpc.ClientStream, error) {
				return open(g.Outgoing(ctx), desc, cc, method, opts...)
			},
		),
	}
}

// CheckIncoming refuses a request from a member of another generation, before Raft sees its term.
// A node that is in no cluster yet may ask to join.
func (g *Generation) CheckIncoming(ctx context.Context) error {
	theirs := "0"
	if v := metadata.ValueFromIncomingContext(ctx, generationMetadata); len(v) > 0 {
		theirs = v[0]
	}
	if theirs == strconv.FormatUint(g.Current(), 10) {
		return nil
	}
	cluster, from, _ := transport.Incoming(ctx)
	if cluster == "" {
		return nil
	}
	return status.Errorf(
		codes.Unavailable,
		"node %.64q is refused: a recovery ('hactl recover') has separated it from this node",
		from,
	)
}

// lastEntry is the end of the log, or of the newest snapshot if that goes further.
func lastEntry(r *raft.Raft) (index, term uint64) {
	stats := r.Stats()
	number := func(key string) uint64 {
		n, _ := strconv.ParseUint(stats[key], 10, 64) // Raft has formatted it
		return n
	}
	if number("last_log_index") >= number("last_snapshot_index") {
		return number("last_log_index"), number("last_log_term")
	}
	return number("last_snapshot_index"), number("last_snapshot_term")
}
