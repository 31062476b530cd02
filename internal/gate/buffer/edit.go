// SPDX-License-Identifier: Apache-2.0

package buffer

import "io"

// Edit replaces the bytes from Start up to End of a body with Text.
type Edit struct {
	Start int64
	End   int64
	Text  string
}

// SetEdits makes each attempt send the body with edits, which are in order and do not overlap. It
// changes a body that is too large to copy. No attempt may have started.
func (b *Body) SetEdits(edits []Edit) { b.edits = edits }

// Edited reports whether the body has edits.
func (b *Body) Edited() bool { return len(b.edits) > 0 }

// SentLength returns the length of the body as the attempts send it, or -1 if that is not yet known.
// No attempt may have started.
func (b *Body) SentLength() int64 {
	length := b.Length
	if b.Ended.Load() {
		length = b.BytesRead
	}
	if length < 0 {
		return -1
	}
	for _, edit := range b.edits {
		length += int64(len(edit.Text)) - (edit.End - edit.Start)
	}
	return length
}

// edited returns a reader that applies the body's edits to source.
func (b *Body) edited(source io.ReadCloser) io.ReadCloser {
	if !b.Edited() {
		return source
	}
	return &editor{ReadCloser: source, edits: b.edits}
}

// editor applies edits to a body while it is read.
type editor struct {
	io.ReadCloser
	// edits are those that were not reached yet.
	edits []Edit
	// at is how much of the original has been read.
	at int64
	// text is the unread rest of the latest edit.
	text string
}

// Read implements io.Reader.
func (e *editor) Read(p []byte) (int, error) {
	// Skip what an edit at this position replaces.
	for e.text == "" && len(e.edits) > 0 && e.edits[0].Start == e.at {
		edit := e.edits[0]
		if _, err := io.CopyN(io.Discard, e.ReadCloser, edit.End-edit.Start); err != nil {
			return 0, err
		}
		e.at = edit.End
		e.text = edit.Text
		e.edits = e.edits[1:]
	}
	if e.text != "" {
		n := copy(p, e.text)
		e.text = e.text[n:]
		return n, nil
	}

	// Pass on the original up to the next edit.
	if len(e.edits) > 0 {
		p = p[:min(int64(len(p)), e.edits[0].Start-e.at)]
	}
	n, err := e.ReadCloser.Read(p)
	e.at += int64(n)
	return n, err
}
