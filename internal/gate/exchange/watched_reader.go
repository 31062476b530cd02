// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"io"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/gate/dialect"
)

// scanInterval is how long after output all parts of a stream count as output too. That spares
// decoding each token.
const scanInterval = 100 * time.Millisecond

// watchedReader reads a response, and records in its attempt since when that waits for the server.
// The time in which the client is slow to read does not count.
type watchedReader struct {
	io.Reader
	attempt *Attempt
	// fromModel is set if the model produces the response. Then only its output ends a wait, and a
	// keep-alive does not.
	fromModel bool
	scanner   dialect.OutputScanner
	// scannedAt is when the scanner last found output.
	scannedAt time.Time
	// waiting is set if the last read has not ended the wait.
	waiting bool
}

// watch wraps a response's body in a watchedReader.
func (e *Exchange) watch(attempt *Attempt, res *http.Response) {
	reader := &watchedReader{Reader: res.Body, attempt: attempt}
	if e.Info.NeedsEngine && res.StatusCode < http.StatusMultipleChoices {
		reader.fromModel = true
		reader.scanner.Stream = dialect.OfStream(res)
	}
	SetReader(res, reader)
}

// Read implements io.Reader.
func (w *watchedReader) Read(p []byte) (int, error) {
	if !w.waiting {
		w.attempt.BeginWait(time.Now())
	}
	n, err := w.Reader.Read(p)

	isOutput := w.fromModel && w.hasOutput(p[:n])
	if isOutput {
		w.attempt.NoteOutput()
	}
	w.waiting = w.fromModel && !isOutput && err == nil
	if !w.waiting {
		w.attempt.EndWait()
	}
	return n, err
}

func (w *watchedReader) hasOutput(part []byte) bool {
	if len(part) > 0 && time.Since(w.scannedAt) < scanInterval {
		return true
	}
	if !w.scanner.Scan(part) {
		return false
	}
	w.scannedAt = time.Now()
	return true
}
