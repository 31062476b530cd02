// SPDX-License-Identifier: Apache-2.0

package state

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// MaxAnsweredBytes bounds the results kept for retries, of all writers.
const MaxAnsweredBytes = 256 << 20

// Writer is one writer's de-duplication window: a pb.ClientRecord in the form
// that is quick to change.
type Writer struct {
	Number uint64
	Name   string
	// AckedBelow: results below are forgotten, the client has seen them.
	AckedBelow uint64
	HighestSeq uint64
	// UsedAge is the age of the state at the last request.
	UsedAge uint64
	// Answered is ordered by seq; no seq is below AckedBelow.
	Answered []Answer
	// AnsweredBytes are those of the results.
	AnsweredBytes int
}

// Answer is the serialised Result of one request.
type Answer struct {
	Seq    uint64
	Result []byte
}

// recall returns the Result of a request that must not be applied: it was
// before, or cannot be told apart from one that was. It returns nil if the
// request is new. A Result that is not kept says nothing of other attempts.
func (s *State) recall(id *pb.RequestId) *pb.Result {
	if id.GetClient() == 0 || id.GetSeq() == 0 {
		return invalid("request id: client and seq must not be 0")
	}
	if id.GetAckedBelow() > id.GetSeq() {
		return invalid("request id: acked_below %d is above seq %d", id.GetAckedBelow(), id.GetSeq())
	}
	w := s.Clients[id.GetClient()]
	if w == nil {
		return &pb.Result{
			Code: pb.ResultCode_RESULT_CODE_CLIENT_EXPIRED, Client: id.GetClient(),
			Message: fmt.Sprintf("client %d is not known", id.GetClient()),
		}
	}
	if w.UsedAge != s.Age {
		w.UsedAge = s.Age
		s.ChangedClients[w.Number] = struct{}{}
	}
	s.acknowledge(w, id.GetAckedBelow())
	if id.GetSeq() < w.AckedBelow {
		return &pb.Result{Code: pb.ResultCode_RESULT_CODE_ALREADY_ACKED, Client: w.Number}
	}
	if i, found := w.find(id.GetSeq()); found {
		res := &pb.Result{}
		if err := proto.Unmarshal(w.Answered[i].Result, res); err != nil {
			panic(fmt.Sprintf("state: stored result of client %d, seq %d: %v", w.Number, id.GetSeq(), err))
		}
		res.Kept = true
		return res
	}
	if n := len(w.Answered); n >= hastate.MaxClientWindow {
		return overLimit("unconfirmed requests of the client", hastate.MaxClientWindow, uint64(n)+1)
	}
	if s.AnsweredBytes >= MaxAnsweredBytes {
		return overLimit("bytes of unconfirmed results of all clients", MaxAnsweredBytes, uint64(s.AnsweredBytes))
	}
	return nil
}

// remember keeps the Result of a request that was applied, refusals included.
func (s *State) remember(id *pb.RequestId, res *pb.Result) {
	w := s.Clients[id.GetClient()]
	if w == nil {
		return // The command itself removed the writer.
	}
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(res)
	if err != nil {
		panic(fmt.Sprintf("state: encode result: %v", err))
	}
	i, _ := w.find(id.GetSeq())
	w.Answered = slices.Insert(w.Answered, i, Answer{Seq: id.GetSeq(), Result: b})
	w.HighestSeq = max(w.HighestSeq, id.GetSeq())
	w.AnsweredBytes += len(b)
	s.AnsweredBytes += len(b)
	s.ChangedClients[w.Number] = struct{}{}
	res.Kept = true // only now: it is not part of what is stored
}

// acknowledge forgets the results below a sequence number.
func (s *State) acknowledge(w *Writer, below uint64) {
	if below <= w.AckedBelow {
		return
	}
	w.AckedBelow = below
	n, _ := w.find(below)
	for _, a := range w.Answered[:n] {
		w.AnsweredBytes -= len(a.Result)
		s.AnsweredBytes -= len(a.Result)
	}
	clear(w.Answered[:n])
	w.Answered = w.Answered[n:]
	s.ChangedClients[w.Number] = struct{}{}
}

func (w *Writer) find(seq uint64) (int, bool) {
	// Requests mostly come in order.
	if n := len(w.Answered); n == 0 || w.Answered[n-1].Seq < seq {
		return n, false
	}
	return slices.BinarySearchFunc(w.Answered, seq, func(a Answer, seq uint64) int {
		switch {
		case a.Seq < seq:
			return -1
		case a.Seq > seq:
			return 1
		}
		return 0
	})
}

func (s *State) openClient(e Env, c *pb.OpenClient) *pb.Result {
	if bad := checkText("name", c.GetName(), hastate.MaxTextBytes); bad != nil {
		return bad
	}
	if bad := s.makeRoom(e); bad != nil {
		return bad
	}
	w := &Writer{Number: s.next(), Name: c.GetName(), AckedBelow: 1, UsedAge: s.Age}
	s.change(e, Event{})
	s.Clients[w.Number] = w
	s.ChangedClients[w.Number] = struct{}{}
	s.Opened = append(s.Opened, w.Number)
	res := ok()
	res.Client = w.Number
	return res
}

// forget removes a writer.
func (s *State) forget(e Env, w *Writer) {
	s.AnsweredBytes -= w.AnsweredBytes
	delete(s.Clients, w.Number)
	s.ChangedClients[w.Number] = struct{}{}
	s.Forgotten = append(s.Forgotten, w.Number)
	s.next()
	s.change(e, Event{})
}

// Encode writes the writer as a pb.ClientRecord, fields in order of number.
func (w *Writer) Encode() []byte {
	var b []byte
	b = appendUint(b, 1, w.Number)
	if w.Name != "" {
		b = protowire.AppendTag(b, 2, protowire.BytesType)
		b = protowire.AppendString(b, w.Name)
	}
	b = appendUint(b, 3, w.AckedBelow)
	b = appendUint(b, 4, w.HighestSeq)
	for _, a := range w.Answered {
		size := protowire.SizeTag(1) + protowire.SizeVarint(a.Seq) + protowire.SizeTag(2) +
			protowire.SizeBytes(len(a.Result))
		b = protowire.AppendTag(b, 5, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(size))
		b = appendUint(b, 1, a.Seq)
		b = protowire.AppendTag(b, 2, protowire.BytesType)
		b = protowire.AppendBytes(b, a.Result)
	}
	return appendUint(b, 6, w.UsedAge)
}

func appendUint(b []byte, field protowire.Number, v uint64) []byte {
	if v == 0 {
		return b
	}
	b = protowire.AppendTag(b, field, protowire.VarintType)
	return protowire.AppendVarint(b, v)
}

// DecodeWriter reads what encode wrote.
func DecodeWriter(b []byte) (*Writer, error) {
	rec := &pb.ClientRecord{}
	if err := proto.Unmarshal(b, rec); err != nil {
		return nil, fmt.Errorf("decode client record: %w", err)
	}
	w := &Writer{
		Number: rec.GetClient(), Name: rec.GetName(), AckedBelow: rec.GetAckedBelow(), HighestSeq: rec.GetHighestSeq(),
		UsedAge: rec.GetUsedAgeMs(),
	}
	var last uint64
	for _, a := range rec.GetAnswered() {
		if a.GetSeq() <= last || a.GetSeq() < w.AckedBelow || a.GetSeq() > w.HighestSeq {
			return nil, fmt.Errorf("decode client record %d: sequence number %d is out of order", w.Number, a.GetSeq())
		}
		last = a.GetSeq()
		res, err := EncodeRecord(a.GetResult())
		if err != nil {
			return nil, fmt.Errorf("decode client record: %w", err)
		}
		w.Answered = append(w.Answered, Answer{Seq: a.GetSeq(), Result: res})
		w.AnsweredBytes += len(res)
	}
	return w, nil
}
