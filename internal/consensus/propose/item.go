// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The states of an item. It only moves forward, and waiting -> over is what
// makes "certainly not applied" certain: whoever wins that step knows that
// nobody has sent the command anywhere.
const (
	stateWaiting uint32 = iota
	// stateSent: it was handed to Raft or to a stream; from here on it may be
	// applied.
	stateSent
	stateOver
)

// The field numbers of pb.Entry.
const (
	entryWall     protowire.Number = 1
	entryCommands protowire.Number = 2
)

// entryOverhead is more than an Entry needs beside its commands.
const entryOverhead = hastate.MaxEntryBytes - hastate.MaxBatchBytes

// item is one command on its way.
type item struct {
	cmd *pb.Command
	// data is cmd encoded: by its proposer, so that one that cannot be encoded spoils neither an
	// entry nor a stream that it shares with others. It is nil once an entry has it.
	data *[]byte
	// urgent: clients are without a primary until it is in the log, so that it waits neither
	// for company nor for another entry.
	urgent bool
	// lease: its outcome is needed before a lease is over. All that are urgent are of leases, too.
	lease bool
	// lossProposed is when a command that ends a lease was proposed; zero for other commands.
	lossProposed time.Time
	// size is what the command takes in an Entry.
	size int
	// work is workOf the command.
	work     int
	deadline time.Time
	state    atomic.Uint32
	// done is called once, by whoever moves state to stateOver.
	done func(*pb.Result, error)
}

// spare is the memory of commands that are in their entries, as *[]byte of maxSpareBytes at most.
var spare = sync.Pool{New: func() any { return new([]byte) }}

const maxSpareBytes = 8 << 10

// spareSlack is how much more than twice its size the memory of a command may be: a queue counts
// the size.
const spareSlack = 128

// newItem encodes the command and checks its size.
func newItem(cmd *pb.Command, deadline time.Time, done func(*pb.Result, error)) (*item, error) {
	data, _ := spare.Get().(*[]byte)
	var err error
	*data, err = proto.MarshalOptions{Deterministic: true}.MarshalAppend((*data)[:0], cmd)
	if err != nil {
		return nil, fmt.Errorf("encode command: %w: %w", hastate.ErrInvalid, err)
	}
	if cap(*data) > 2*len(*data)+spareSlack {
		*data = bytes.Clone(*data)
	}
	size := protowire.SizeTag(entryCommands) + protowire.SizeBytes(len(*data))
	if size > hastate.MaxBatchBytes {
		return nil, &hastate.LimitError{
			Limit:   "bytes of a batch", // no other command can be this large
			Maximum: hastate.MaxBatchBytes,
			Actual:  uint64(size),
		}
	}
	urgent := isUrgent(cmd)
	var lossProposed time.Time
	if _, field := evidenceField(cmd); field != nil {
		lossProposed = time.Now()
	}
	return &item{
		cmd:          cmd,
		data:         data,
		urgent:       urgent,
		lease:        urgent || cmd.GetRenew() != nil,
		lossProposed: lossProposed,
		size:         size,
		work:         workOf(cmd),
		deadline:     deadline,
		done:         done,
	}, nil
}

// isUrgent reports whether a command moves primaryship.
func isUrgent(cmd *pb.Command) bool {
	switch cmd.GetOp().(type) {
	case *pb.Command_Grant, *pb.Command_Handover, *pb.Command_Release, *pb.Command_Revoke, *pb.Command_Serving:
		return true
	}
	return false
}

// take claims the item for sending. False: it was given up before.
func (it *item) take() bool { return it.state.CompareAndSwap(stateWaiting, stateSent) }

func (it *item) over() bool { return it.state.Load() == stateOver }

// finish ends the item; only the first call does anything.
func (it *item) finish(res *pb.Result, err error) {
	if it.state.Swap(stateOver) != stateOver {
		it.done(res, err)
	}
}

// giveUp ends the item because its caller waits no longer. What the caller is
// told depends on whether it had been sent.
func (it *item) giveUp(cause error) {
	if it.state.CompareAndSwap(stateWaiting, stateOver) {
		it.done(nil, notBegun(cause))
		return
	}
	if it.state.CompareAndSwap(stateSent, stateOver) {
		it.done(nil, unknown("the deadline passed before the command was confirmed"))
	}
}

// encodeEntry is proto.Marshal of the pb.Entry of these items, from their
// encoded commands, which it takes from them.
func encodeEntry(wallUnixMilli int64, items []*item) []byte {
	size := entryOverhead
	for _, it := range items {
		size += it.size
	}
	out := make([]byte, 0, size)
	out = protowire.AppendTag(out, entryWall, protowire.VarintType)
	out = protowire.AppendVarint(out, uint64(wallUnixMilli))
	for _, it := range items {
		out = protowire.AppendTag(out, entryCommands, protowire.BytesType)
		out = protowire.AppendBytes(out, *it.data)
		if cap(*it.data) <= maxSpareBytes {
			spare.Put(it.data)
		}
		it.data = nil
	}
	return out
}
