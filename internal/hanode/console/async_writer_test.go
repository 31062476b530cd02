// SPDX-License-Identifier: Apache-2.0

package console

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestWriter_PassesOnInOrder(t *testing.T) {
	var out bytes.Buffer
	w := NewAsyncWriter(&out, 1<<20)
	var all sync.WaitGroup
	for i := range 4 {
		all.Go(func() {
			for j := range 100 {
				_, _ = fmt.Fprintf(w, "%d %d\n", i, j)
			}
		})
	}
	all.Wait()
	w.Close(time.Minute)
	next := [4]int{}
	for line := range strings.Lines(out.String()) {
		var i, j int
		if _, err := fmt.Sscanf(line, "%d %d\n", &i, &j); err != nil || next[i] != j {
			t.Fatalf("%q after %v: %v", line, next, err)
		}
		next[i]++
	}
	if next != [4]int{100, 100, 100, 100} {
		t.Fatalf("got %v", next)
	}
}

// TestWriter_NobodyReads: its callers go on; who reads later is told what is missing.
func TestWriter_NobodyReads(t *testing.T) {
	r, pipe := io.Pipe()
	w := NewAsyncWriter(pipe, 1000)
	line := strings.Repeat("x", 99) + "\n"
	for range 100 { // it would wait for ever at the first
		if n, err := io.WriteString(w, line); n != len(line) || err != nil {
			t.Fatal(n, err)
		}
	}
	w.Close(0)
	read := make(chan string)
	go func() {
		b, _ := io.ReadAll(r)
		read <- string(b)
	}()
	<-w.done
	if err := pipe.Close(); err != nil {
		t.Fatal(err)
	}
	got, passed, dropped := <-read, 0, 0
	for text := range strings.Lines(got) {
		n := 0
		if text == line {
			passed++
		} else if _, err := fmt.Sscanf(text, "%d lines were dropped here: the output was not read fast enough\n",
			&n); err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		dropped += n
	}
	if passed != 10 || dropped != 90 {
		t.Fatalf("%d lines were passed on, %d told to be missing", passed, dropped)
	}
}
