// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"slices"
)

const (
	ggufMagic = "GGUF"
	// ggufAlignment applies unless the metadata has general.alignment.
	ggufAlignment = 32

	// The limits are far above what models have.
	maxGGUFHeader     = 256 << 20
	maxGGUFEntries    = 1 << 20
	maxGGUFName       = 1 << 16
	maxGGUFDimensions = 8
)

// The types of metadata values that need more than their size.
const (
	ggufUint32 = 4
	ggufString = 8
	ggufArray  = 9
)

// ggufSizes has the size of a value by its type, if that is fixed.
var ggufSizes = map[uint64]uint64{0: 1, 1: 1, 2: 2, 3: 2, 4: 4, 5: 4, 6: 4, 7: 1, 10: 8, 11: 8, 12: 8}

// isGGUF looks at the content, because a file in a cache or a store has no extension.
func isGGUF(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }()
	magic := make([]byte, len(ggufMagic))
	_, err = io.ReadFull(file, magic)
	return err == nil && string(magic) == ggufMagic
}

// readGGUFCounts begins to read a file's header. The metadata follows, and then the list of tensors.
func readGGUFCounts(file *os.File) (header *ggufHeader, tensorCount, valueCount uint64) {
	header = &ggufHeader{in: bufio.NewReaderSize(file, 256<<10), copyTo: io.Discard}
	header.skip(uint64(len(ggufMagic)))
	if version := header.number(4); version < 2 || version > 3 {
		header.err = errMalformed
	}
	tensorCount = header.count(8, maxGGUFEntries)
	valueCount = header.count(8, maxGGUFEntries)
	return header, tensorCount, valueCount
}

// ggufTensors reads the list of tensors.
func ggufTensors(file *os.File, size int64) ([]tensor, error) {
	header, tensorCount, valueCount := readGGUFCounts(file)

	alignment := int64(ggufAlignment)
	for range valueCount {
		key := header.name()
		valueType := header.number(4)
		if key == "general.alignment" && valueType == ggufUint32 {
			alignment = max(1, int64(header.number(4))) //nolint:gosec // it has 32 bits
		} else {
			header.skipValues(valueType, 1)
		}
	}

	var tensors []tensor
	for range tensorCount {
		if header.err == nil {
			tensors = append(tensors, header.tensor())
		}
	}
	if header.err != nil {
		return nil, header.err
	}

	// The file gives no sizes. A tensor ends with its padding, where the next one begins.
	padded := func(n int64) int64 { return (n + alignment - 1) / alignment * alignment }
	data := padded(int64(header.position)) //nolint:gosec // at most maxGGUFHeader
	end := padded(size) - data
	slices.SortFunc(tensors, func(a, b tensor) int { return cmp.Compare(b.offset, a.offset) })
	for i, t := range tensors {
		if t.offset < 0 || t.offset > end {
			return nil, errMalformed
		}
		tensors[i].file = file
		tensors[i].offset = data + t.offset
		tensors[i].size = end - t.offset
		end = t.offset
	}
	return tensors, nil
}

// ggufHeader reads the values of a header. After an error, it reads only zeros.
type ggufHeader struct {
	in *bufio.Reader
	// copyTo gets all that is read or skipped.
	copyTo   io.Writer
	position uint64
	err      error
}

// advance reports whether so many more bytes may be read, and counts them.
func (h *ggufHeader) advance(size uint64) bool {
	if h.err == nil && size > maxGGUFHeader-h.position {
		h.err = errMalformed
	}
	if h.err != nil {
		return false
	}
	h.position += size
	return true
}

func (h *ggufHeader) skip(size uint64) {
	if !h.advance(size) {
		return
	}
	for left := int(size); left > 0 && h.err == nil; { //nolint:gosec // at most maxGGUFHeader
		var buffered []byte
		buffered, h.err = h.in.Peek(min(left, h.in.Size()))
		_, _ = h.copyTo.Write(buffered)    // it is a hash
		_, _ = h.in.Discard(len(buffered)) // they are in the buffer
		left -= len(buffered)
	}
}

func (h *ggufHeader) read(into []byte) {
	if h.advance(uint64(len(into))) {
		_, h.err = io.ReadFull(h.in, into)
		_, _ = h.copyTo.Write(into) // it is a hash
	}
}

// number reads an unsigned integer of so many bytes.
func (h *ggufHeader) number(size int) uint64 {
	var bytes [8]byte
	h.read(bytes[:size])
	return binary.LittleEndian.Uint64(bytes[:])
}

// count reads a number that must not exceed a limit.
func (h *ggufHeader) count(size int, limit uint64) uint64 {
	n := h.number(size)
	if n > limit {
		h.err = errMalformed
		return 0
	}
	return n
}

func (h *ggufHeader) name() string {
	text := make([]byte, h.count(8, maxGGUFName))
	h.read(text)
	return string(text)
}

func (h *ggufHeader) skipValues(valueType, count uint64) {
	switch {
	case ggufSizes[valueType] > 0:
		h.skip(count * ggufSizes[valueType])
	case valueType == ggufString:
		for ; count > 0 && h.err == nil; count-- {
			h.skip(h.number(8))
		}
	case valueType == ggufArray:
		elementType := h.number(4)
		if elementType == ggufArray { // llama.cpp reads no nested arrays either
			h.err = errMalformed
			return
		}
		h.skipValues(elementType, h.count(8, maxGGUFHeader))
	default:
		h.err = errMalformed
	}
}

// tensor reads an entry in the list of tensors. Its offset counts from the start of the data.
func (h *ggufHeader) tensor() tensor {
	name := h.name()
	shape := make([]uint64, h.count(4, maxGGUFDimensions))
	for i := range shape {
		shape[i] = h.number(8)
	}
	layout := fmt.Sprint(h.number(4), shape)
	return tensor{name: name, layout: layout, offset: int64(h.number(8))} //nolint:gosec // the caller checks it
}
