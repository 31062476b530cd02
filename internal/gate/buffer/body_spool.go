// SPDX-License-Identifier: Apache-2.0

package buffer

import (
	"encoding/binary"
	"io"
)

// writeBuffer is the memory in which a spooled body collects its next write.
const writeBuffer = 128 << 10

// StartSpool moves the body to a file, where it grows from now on. If that fails, the body stays in
// memory, and may use all of its budget there. No attempt may have started.
func (b *Body) StartSpool(spool *Spool, limits SpoolLimits) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.Spooled() {
		b.spoolErr = b.moveToFile(spool, limits)
	}
	if !b.Spooled() {
		b.Frugal = false
		return b.spoolErr
	}
	b.Once = false // that saves only memory
	return nil
}

func (b *Body) moveToFile(spool *Spool, limits SpoolLimits) error {
	file, err := spool.open(max(b.Length, b.BytesRead), limits)
	if err != nil {
		return err
	}
	if err := file.write(b.Kept); err != nil {
		file.close()
		return err
	}
	b.file.Store(file)
	b.inFile = int64(len(b.Kept))
	b.Kept = make([]byte, 0, writeBuffer)
	b.InUse.Add(writeBuffer - b.Size.Swap(writeBuffer))
	return nil
}

// Spooled reports whether the body was moved to a file.
func (b *Body) Spooled() bool { return b != nil && b.file.Load() != nil }

// SpoolError returns why the body could not be moved to a file or could not grow there, or nil.
func (b *Body) SpoolError() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.spoolErr
}

// flush empties Kept into the file. If that fails, nothing is lost, but the body cannot grow.
func (b *Body) flush() bool {
	if b.spoolErr == nil {
		b.spoolErr = b.file.Load().write(b.Kept)
	}
	if b.spoolErr != nil {
		return false
	}
	b.inFile += int64(len(b.Kept))
	b.Kept = b.Kept[:0]
	return true
}

// readFile is Read for the part of the body that is in the file.
func (a *reader) readFile(p []byte) (int, error) {
	p = p[:min(int64(len(p)), a.inFile-a.at)]
	n, err := a.file.Load().file.ReadAt(p, a.at)
	a.at += int64(n)
	if err != nil {
		a.drop()
		return n, ErrNotKept
	}
	return n, nil
}

// Fingerprint writes to hash what identifies the part of the body that has been read. No attempt
// may have started.
func (b *Body) Fingerprint(hash io.Writer) {
	if file := b.file.Load(); file != nil {
		_, _ = hash.Write(binary.BigEndian.AppendUint32(nil, file.sum)) // a hash never fails
	}
	_, _ = hash.Write(b.Kept)
}

// Load returns a complete body as the attempts send it, from memory or from its file. ok is false
// if the body is incomplete or longer than MaxBody.
func (b *Body) Load() (_ []byte, ok bool) {
	if !b.Complete() || b.buffered.Load() > b.MaxBody {
		return nil, false
	}
	if content, whole := b.Whole(b.Length); whole {
		return content, true
	}
	content, err := io.ReadAll(b.edited(&reader{Body: b}))
	return content, err == nil
}

// Close is Release for a request that has ended. It also frees the file at once.
func (b *Body) Close() {
	if b != nil {
		b.Release()
		b.file.Load().close()
	}
}
