// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Decoder merges encoded messages into others, as proto.UnmarshalOptions{Merge: true} does, and
// with the errors of that. It keeps nothing of the bytes. The zero value is ready, for one
// goroutine at a time.
//
// To decode a message is the same as to merge its fields one after the other. So each method goes
// through those that it knows, and gives the rest to the library at the first that it does not.
type Decoder struct {
	commands slab[commandParts]
	puts     slab[putParts]
	// group is the last one: the next is mostly the same.
	group string
	// unusual: the library had to help.
	unusual bool
}

// The parts are the messages that come together, in one allocation.
type (
	commandParts struct {
		command  pb.Command
		request  pb.RequestId
		kind     pb.Command_Sessions
		sessions pb.SessionOps
		ops      [1]*pb.SessionOp
	}
	// Not with the item: its command has these, and would keep the item's unknown fields in a queue
	// that does not count them.
	itemParts struct {
		request pb.RequestId
		ops     [1]*pb.SessionOp
	}
	putParts struct {
		op   pb.SessionOp
		kind pb.SessionOp_Put
		put  pb.PutRequest
	}
)

// Reset uses again the memory of every Command, RequestId, SessionOps, SessionOp and PutRequest of
// the entries that were decoded: nobody may refer to them any more. All else that they had, a
// Session above all, is the caller's for good.
func (d *Decoder) Reset() {
	d.commands.reset()
	d.puts.reset()
	d.unusual = false
}

// AllKnown reports that nothing that was decoded since Reset has an unknown field or enum number,
// at any depth. False: it may have.
func (d *Decoder) AllKnown() bool { return !d.unusual }

// byLibrary decodes the rest of a message.
func (d *Decoder) byLibrary(b []byte, m proto.Message) error {
	d.unusual = true
	return proto.UnmarshalOptions{Merge: true}.Unmarshal(b, m)
}

// Entry decodes the data of a log entry.
func (d *Decoder) Entry(b []byte, m *pb.Entry) (err error) {
	for len(b) > 0 && err == nil {
		f, rest := cut(b)
		switch f.tag {
		case entryWall:
			m.WallUnixMs = int64(f.number)
		case entryCommands:
			p := d.commands.take()
			m.Commands = append(m.Commands, &p.command)
			err = d.command(f.bytes, p)
		default:
			return d.byLibrary(b, m)
		}
		b = rest
	}
	return err
}

func (d *Decoder) command(b []byte, p *commandParts) (err error) {
	p.kind.Sessions = &p.sessions
	p.sessions.Ops = p.ops[:0]
	for len(b) > 0 && err == nil {
		f, rest := cut(b)
		switch f.tag {
		case commandRequest:
			p.command.Request = &p.request
			err = d.request(f.bytes, &p.request)
		case commandSessions:
			p.command.Op = &p.kind
			err = d.sessions(f.bytes, &p.sessions)
		default:
			return d.byLibrary(b, &p.command)
		}
		b = rest
	}
	return err
}

func (d *Decoder) sessions(b []byte, m *pb.SessionOps) (err error) {
	for len(b) > 0 && err == nil {
		f, rest := cut(b)
		if f.tag != sessionsOps {
			return d.byLibrary(b, m)
		}
		err = d.addOp(f.bytes, d.puts.take(), &m.Ops)
		b = rest
	}
	return err
}

// PipelineRequest decodes a message of a client's stream. Its items share no memory: one that waits
// keeps no more than it is counted for.
func (d *Decoder) PipelineRequest(b []byte, m *pb.PipelineRequest) (err error) {
	for len(b) > 0 && err == nil {
		f, rest := cut(b)
		if f.tag != pipelineItems {
			return d.byLibrary(b, m)
		}
		item := &pb.PipelineItem{}
		m.Items = append(m.Items, item)
		err = d.item(f.bytes, item)
		b = rest
	}
	return err
}

func (d *Decoder) item(b []byte, m *pb.PipelineItem) (err error) {
	p := &itemParts{}
	m.Ops = p.ops[:0]
	for len(b) > 0 && err == nil {
		f, rest := cut(b)
		switch f.tag {
		case itemID:
			m.Id = f.number
		case itemRequest:
			m.Request = &p.request
			err = d.request(f.bytes, &p.request)
		case itemOps:
			err = d.addOp(f.bytes, &putParts{}, &m.Ops)
		default:
			return d.byLibrary(b, m)
		}
		b = rest
	}
	return err
}

func (d *Decoder) request(b []byte, m *pb.RequestId) error {
	for len(b) > 0 {
		f, rest := cut(b)
		switch f.tag {
		case requestClient:
			m.Client = f.number
		case requestSeq:
			m.Seq = f.number
		case requestAckedBelow:
			m.AckedBelow = f.number
		default:
			return d.byLibrary(b, m)
		}
		b = rest
	}
	return nil
}

// addOp decodes one more operation. Its request may come in two parts: the Go client adds the group
// that way.
func (d *Decoder) addOp(b []byte, p *putParts, ops *[]*pb.SessionOp) (err error) {
	*ops = append(*ops, &p.op)
	for len(b) > 0 && err == nil {
		f, rest := cut(b)
		switch {
		case f.tag == opPut && p.op.GetAppend() == nil:
			p.op.Op = &p.kind
			p.kind.Put = &p.put
			err = d.put(f.bytes, &p.put)
		case f.tag == opAppend:
			if p.op.GetAppend() == nil {
				p.op.Op = &pb.SessionOp_Append{Append: &pb.AppendRequest{}}
			}
			err = d.append(f.bytes, p.op.GetAppend())
		default:
			err = d.byLibrary(b, &p.op)
			rest = nil
		}
		b = rest
	}
	if p.op.GetPut() != &p.put {
		p.put.Reset() // Another kind has taken its place: nobody would count its value.
	}
	return err
}

func (d *Decoder) put(b []byte, m *pb.PutRequest) (err error) {
	for len(b) > 0 && err == nil {
		f, rest := cut(b)
		switch f.tag {
		case putSession:
			if m.Session == nil {
				m.Session = &pb.Session{}
			}
			err = d.session(f.bytes, m.Session)
		case putIfRevision:
			m.IfRevision = f.number
		case putIfAbsent:
			m.IfAbsent = f.number != 0
		default:
			return d.byLibrary(b, m)
		}
		b = rest
	}
	return err
}

func (d *Decoder) append(b []byte, m *pb.AppendRequest) error {
	for len(b) > 0 {
		f, rest := cut(b)
		usual := true
		switch f.tag {
		case appendGroup:
			usual = d.setGroup(f, &m.Group)
		case appendID:
			usual = f.setText(&m.Id)
		case appendOffset:
			m.Offset = f.number
		case appendData:
			m.Data = append([]byte(nil), f.bytes...)
		case appendEpoch:
			m.Epoch = f.number
		case appendTrimBefore:
			m.TrimBefore = f.number
		case appendOwner:
			usual = f.setText(&m.Owner)
		case appendTTL:
			m.TtlMs = f.number
		default:
			usual = false
		}
		if !usual {
			return d.byLibrary(b, m)
		}
		b = rest
	}
	return nil
}

func (d *Decoder) session(b []byte, m *pb.Session) error {
	for len(b) > 0 {
		f, rest := cut(b)
		usual := true
		switch f.tag {
		case sessionGroup:
			usual = d.setGroup(f, &m.Group)
		case sessionID:
			usual = f.setText(&m.Id)
		case sessionOwner:
			usual = f.setText(&m.Owner)
		case sessionValue:
			m.Value = append([]byte(nil), f.bytes...)
		case sessionBaseOffset:
			m.BaseOffset = f.number
		case sessionModelDigest:
			usual = f.setText(&m.ModelDigest)
		case sessionAdapter:
			usual = f.setText(&m.Adapter)
		case sessionEpoch:
			m.Epoch = f.number
		case sessionTTL:
			m.TtlMs = f.number
		case sessionRevision:
			m.Revision = f.number
		case sessionCreateRevision:
			m.CreateRevision = f.number
		case sessionWrittenAge:
			m.WrittenAgeMs = f.number
		default:
			usual = false
		}
		if !usual {
			return d.byLibrary(b, m)
		}
		b = rest
	}
	return nil
}

// setGroup is setText that lets sessions share the name of their group.
func (d *Decoder) setGroup(f field, to *string) bool {
	if string(f.bytes) != d.group && !f.setText(&d.group) {
		return false
	}
	*to = d.group
	return true
}
