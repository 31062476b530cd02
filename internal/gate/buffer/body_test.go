// SPDX-License-Identifier: Apache-2.0

package buffer_test

import (
	"io"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate/internal/gate/buffer"
)

func TestBody_SentAgain(t *testing.T) {
	var budget atomic.Int64
	b := &buffer.Body{Source: strings.NewReader("0123456789"), MaxBody: 8, MaxInUse: 100, InUse: &budget}
	read := func(a io.ReadCloser, n int) string {
		t.Helper()
		p := make([]byte, n)
		got, err := io.ReadFull(a, p)
		if err != nil {
			return err.Error()
		}
		return string(p[:got])
	}
	first, _ := b.NewReader()
	if got := read(first, 4); got != "0123" || budget.Load() != 8 {
		t.Fatalf("%q, %d are kept", got, budget.Load())
	}
	_ = first.Close()
	if _, err := first.Read(make([]byte, 1)); err == nil {
		t.Error("a closed attempt reads on")
	}
	second, _ := b.NewReader()
	if got := read(second, 7); got != "0123456" {
		t.Fatalf("%q", got)
	}
	// More than the limit: this attempt goes on, there is no other.
	if got := read(second, 3); got != "789" || b.Replayable() || budget.Load() != 0 {
		t.Errorf("%q, again %v, %d are kept", got, b.Replayable(), budget.Load())
	}
	if _, err := b.NewReader(); err == nil {
		t.Error("another attempt without a whole body")
	}
	// Together they keep no more than the budget.
	budget.Store(98)
	b = &buffer.Body{Source: strings.NewReader("0123456789"), MaxBody: 8, MaxInUse: 100, InUse: &budget}
	third, _ := b.NewReader()
	if got := read(third, 4); got != "0123" || b.Replayable() || budget.Load() != 98 {
		t.Errorf("%q, again %v, %d are kept", got, b.Replayable(), budget.Load())
	}
	// When the answer has begun nothing is kept.
	budget.Store(0)
	b = &buffer.Body{Source: strings.NewReader("0123456789"), MaxBody: 100, MaxInUse: 100, InUse: &budget}
	fourth, _ := b.NewReader()
	read(fourth, 5)
	b.Release()
	if b.Kept != nil || budget.Load() != 0 || read(fourth, 5) != "56789" || budget.Load() != 0 {
		t.Errorf("%q is kept, %d counted", b.Kept, budget.Load())
	}
}

// A small request that was begun while there was room is not lost when others take it.
func TestGather_Promised(t *testing.T) {
	half := strings.Repeat("a", 5000)
	var budget atomic.Int64
	b := &buffer.Body{
		Source: io.MultiReader(
			strings.NewReader(half),
			funcReader(func() { budget.Store(1 << 30) }),
			strings.NewReader(half),
		),
		MaxBody:  1 << 20,
		MaxInUse: 16000,
		InUse:    &budget,
	}
	if content, ok := b.Gather(10000); !ok || string(content) != half+half {
		t.Errorf("%d bytes, %v", len(content), ok)
	}
}

// funcReader does something when it is read, and is empty.
type funcReader func()

func (f funcReader) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

func TestBody_ReusesOnlyWhatWasNotLent(t *testing.T) {
	var budget atomic.Int64
	read := func(text string) *buffer.Body {
		b := &buffer.Body{
			Source:   strings.NewReader(text),
			Length:   int64(len(text)),
			MaxBody:  32 << 20,
			MaxInUse: 1 << 30,
			InUse:    &budget,
		}
		b.ReadAll()
		return b
	}
	send := func(b *buffer.Body) string {
		attempt, _ := b.NewReader()
		sent, _ := io.ReadAll(attempt)
		b.Release()
		return string(sent)
	}

	for _, size := range []int{buffer.SmallBody + 1, 100_000, 1 << 17, 1<<17 + 1, 1_200_000} {
		first, second := strings.Repeat("a", size), strings.Repeat("b", size)
		viewed := read(first)
		if content, whole := viewed.View(viewed.Length); !whole || string(content) != first || viewed.Lent {
			t.Errorf("%d bytes: the view has %d, whole %v, lent %v", size, len(content), whole, viewed.Lent)
		}
		if counted := budget.Load(); counted < int64(size) || counted > int64(size+size/4) {
			t.Errorf("%d bytes count as %d", size, counted)
		}
		send(viewed)

		lender := read(first)
		lent, _ := lender.Whole(lender.Length)
		send(lender)
		if send(read(second)) != second || string(lent) != first {
			t.Errorf("%d bytes: two bodies have shared a buffer", size)
		}
	}
}
