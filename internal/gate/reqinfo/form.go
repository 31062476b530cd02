// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"bytes"
	"mime"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/jsonscan"
)

const (
	// maxPartHeader bounds the headers of one part of a form, as net/http bounds those of a request.
	maxPartHeader = 1 << 20
	// maxBoundaryLine bounds the line of the first boundary, as mime/multipart does.
	maxBoundaryLine = 4 << 10
	// scanStep is how much of its input a formScanner copies at a time.
	scanStep = 16 << 10
)

// span is a range of a body, from start up to end.
type span struct {
	start int64
	end   int64
}

// formScanner finds the field "model" of a multipart form while the form arrives, in bounded
// memory. It splits the form as mime/multipart does, which cannot report positions.
type formScanner struct {
	// model is the value of the first model field that is not empty.
	model string
	// mayFollow reports whether a later field may name that other model. If it is nil, none may.
	mayFollow func(model string) bool
	// onAdapter gets the value of each of AdapterFields. It may be nil.
	onAdapter func(name string) error
	// models counts the model fields.
	models int
	// modelPart is the latest one, from its boundary up to the next one.
	modelPart span
	// modelValue is its value.
	modelValue span
	// firstPart is where the first boundary starts.
	firstPart int64
	// err is why the form's model is ambiguous, or nil.
	err error
	// done is set at the final boundary, or with err.
	done bool

	// dashBoundary is the boundary with its leading dashes.
	dashBoundary string
	// newline is the line ending of the first boundary, or empty before that.
	newline string
	// delimiter ends the content of a part, or the preamble.
	delimiter []byte
	// pending has the bytes that cannot be classified yet.
	pending []byte
	// offset is where pending starts in the form.
	offset int64

	// partStart is where the current part's boundary starts.
	partStart int64
	// inHeader is set until the end of that part's headers.
	inHeader bool
	// searched is how many bytes of those headers cannot be the start of their end.
	searched int
	// inModel is set in the content of a model field.
	inModel bool
	// inAdapter is set in the content of a field for onAdapter.
	inAdapter bool
	// valueStart is where that content starts.
	valueStart int64
	// value is that content so far, cut at jsonscan.MaxToken.
	value []byte
}

func newFormScanner(boundary string) *formScanner {
	// The first boundary needs no line break before it, so pretend that the form starts with one.
	return &formScanner{
		dashBoundary: "--" + boundary,
		delimiter:    []byte("\n--" + boundary),
		pending:      []byte("\n"),
		offset:       -1,
		done:         boundary == "",
	}
}

// scan processes the next bytes of the form.
func (s *formScanner) scan(p []byte) {
	for piece := range slices.Chunk(p, scanStep) {
		if s.done {
			return
		}
		buffer := append(s.pending, piece...)
		s.pending = buffer
		for s.step() {
		}
		s.pending = append(buffer[:0], s.pending...)
	}
}

// step processes the start of pending. It returns false if it needs more input.
func (s *formScanner) step() bool {
	switch {
	case s.done:
		return false
	case s.inHeader:
		return s.scanHeader()
	default:
		return s.scanContent()
	}
}

// scanContent advances to the next boundary.
func (s *formScanner) scanContent() bool {
	at := bytes.Index(s.pending, s.delimiter)
	if at < 0 {
		s.consume(max(len(s.pending)-len(s.delimiter), 0)) // the rest may be the start of a delimiter
		return false
	}
	s.consume(at)

	after := s.pending[len(s.delimiter):]
	classify := endsPart
	if s.newline == "" {
		classify = endsPreamble
	}
	isBoundary, known := classify(after)
	if !known {
		return false
	}
	if !isBoundary {
		s.consume(1)
		return true
	}
	final := bytes.HasPrefix(after, []byte("--"))

	nextPart := s.offset + int64(len(s.delimiter)-len(s.dashBoundary))
	if s.inModel {
		s.endModel(nextPart)
	}
	if s.inAdapter {
		s.endAdapter()
	}
	s.consume(len(s.delimiter))
	s.partStart = nextPart
	s.inHeader = true
	s.searched = 0
	s.done = s.done || final
	return true
}

// endsPart tells a boundary from content that only starts like one, by the two bytes after the delimiter.
func endsPart(after []byte) (isBoundary, known bool) {
	if len(after) < 2 {
		return false, false
	}
	return bytes.HasPrefix(after, []byte("--")) || bytes.ContainsAny(after[:1], " \t\r\n"), true
}

// endsPreamble does the same for the first boundary, by the whole rest of its line. A server skips
// a malformed one, so the fields behind it must not name the model or end the form.
func endsPreamble(after []byte) (isBoundary, known bool) {
	line, _, complete := bytes.Cut(after[:min(len(after), maxBoundaryLine)], []byte("\n"))
	if !complete {
		return false, len(after) >= maxBoundaryLine
	}
	line, final := bytes.CutPrefix(line, []byte("--"))
	rest := string(bytes.TrimLeft(line, " \t"))
	return rest == "\r" || (rest == "" && !final), true
}

// endModel records the model field that ends at the current offset.
func (s *formScanner) endModel(nextPart int64) {
	switch name := string(s.value); {
	case s.model == "":
		s.model = name
	case name != s.model && (s.mayFollow == nil || !s.mayFollow(name)):
		s.fail(conflict("model"))
	}
	s.models++
	s.modelPart = span{s.partStart, nextPart}
	s.modelValue = span{s.valueStart, max(s.offset, s.valueStart)}
	s.inModel = false
}

// endAdapter reports the adapter field that ends at the current offset.
func (s *formScanner) endAdapter() {
	s.inAdapter = false
	if len(s.value) == jsonscan.MaxToken {
		s.fail(&Error{jsonscan.ErrLongValue.Error()})
	} else if err := s.onAdapter(string(s.value)); err != nil {
		s.fail(&Error{err.Error()})
	}
}

// scanHeader reads the rest of a boundary's line, and the headers that follow it.
func (s *formScanner) scanHeader() bool {
	end := headerEnd(s.pending[:min(len(s.pending), maxPartHeader)], s.searched)
	if end < 0 {
		s.searched = max(len(s.pending)-len("\n\r"), 0)
		if len(s.pending) >= maxPartHeader {
			s.fail(&Error{"the headers of a form field are too long"})
		}
		return false
	}
	boundaryLine, header, _ := bytes.Cut(s.pending[:end], []byte("\n"))

	// The first boundary shows how the form ends its lines.
	if s.newline == "" {
		s.newline = "\n"
		if bytes.HasSuffix(boundaryLine, []byte("\r")) {
			s.newline = "\r\n"
		}
		s.delimiter = []byte(s.newline + s.dashBoundary)
		s.firstPart = s.partStart
	}

	// Leave the last line break pending: in a part without content, it belongs to the delimiter.
	isModel := isModelField(header)
	isAdapter := s.onAdapter != nil && isField(header, IsAdapterField)
	s.valueStart = s.offset + int64(end)
	s.consume(end - len(s.newline))
	copy(s.pending, s.newline) // headers may end in a bare LF even if the boundaries do not
	s.inHeader = false
	s.inModel = isModel
	s.inAdapter = isAdapter
	s.value = s.value[:0]
	return true
}

// headerEnd returns the position after the first empty line that follows a line break, or -1. The
// search begins at from.
func headerEnd(text []byte, from int) int {
	end := from
	for line := range bytes.Lines(text[from:]) {
		isFirst := end == from
		end += len(line)
		if !isFirst && (string(line) == "\n" || string(line) == "\r\n") {
			return end
		}
	}
	return -1
}

// isModelField reports whether a server may take a part with these headers for the field "model".
func isModelField(header []byte) bool { return isField(header, isModelName) }

func isModelName(field string) bool { return field == "model" }

// isField reports whether a server may take a part with these headers for a wanted field.
// Starlette accepts any disposition, such as attachment, and the last of several headers or names.
func isField(header []byte, wanted func(field string) bool) bool {
	unfolded := strings.NewReplacer("\n ", " ", "\n\t", " ", "\r", "").Replace(string(header))
	for line := range strings.Lines(unfolded) {
		name, value, _ := strings.Cut(line, ":")
		if strings.EqualFold(strings.TrimSpace(name), "Content-Disposition") && dispositionNames(value, wanted) {
			return true
		}
	}
	return false
}

func dispositionNames(value string, wanted func(field string) bool) bool {
	_, params, err := mime.ParseMediaType(value)
	if wanted(params["name"]) {
		return true
	}
	if err == nil && !strings.Contains(strings.ToLower(value), "name*") {
		return false
	}

	// Python also reads a malformed value, and may ignore name*, which Go prefers.
	for param := range strings.SplitSeq(value, ";") {
		key, text, _ := strings.Cut(param, "=")
		if strings.EqualFold(strings.TrimSpace(key), "name") && wanted(strings.Trim(text, "\" \t\n")) {
			return true
		}
	}
	return false
}

// consume drops n pending bytes, and keeps those that belong to a name.
func (s *formScanner) consume(n int) {
	if s.inModel || s.inAdapter {
		beforeValue := min(max(s.valueStart-s.offset, 0), int64(n))
		content := s.pending[beforeValue:n]
		s.value = append(s.value, content[:min(len(content), jsonscan.MaxToken-len(s.value))]...)
	}
	s.pending = s.pending[n:]
	s.offset += int64(n)
}

func (s *formScanner) fail(err error) {
	s.err = err
	s.done = true
}
