// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/snapshot"
)

// meter reports the progress of a reader, and keeps its error apart from those of the decoders
// above it.
type meter struct {
	read func([]byte) (int, error)
	hash hash.Hash
	done int64
	err  error
}

func newMeter(ctx context.Context, r io.Reader, step string, total int64, progress Progress) *meter {
	m := &meter{}
	m.read = func(p []byte) (int, error) {
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		n, err := r.Read(p)
		m.done += int64(n)
		if progress != nil {
			progress(step, m.done, total)
		}
		return n, err
	}
	return m
}

func (m *meter) hashed() *meter {
	m.hash = sha256.New()
	return m
}

func (m *meter) sum() string { return hex.EncodeToString(m.hash.Sum(nil)) }

func (m *meter) Read(p []byte) (int, error) {
	if m.err != nil {
		return 0, m.err
	}
	n, err := m.read(p)
	if m.hash != nil {
		m.hash.Write(p[:n])
	}
	if err != nil && err != io.EOF { //nolint:errorlint // a wrapped io.EOF is a broken connection
		m.err = err
	}
	return n, err
}

// download passes a stored object to use, and then compares it with the checksum in its manifest.
// A failure of the store takes precedence over a wrong checksum, and that over an error of use.
func (s *Store) download(
	ctx context.Context,
	b Backup,
	step string,
	progress Progress,
	use func(io.Reader) error,
) error {
	body, err := s.objects.get(ctx, b.Name)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w: it is missing", b.Name, ErrCorrupt)
	}
	if err != nil {
		return fmt.Errorf("read %s from %s: %w", b.Name, s, err)
	}
	defer func() { _ = body.Close() }() // only read from
	stored := newMeter(ctx, body, step, b.Bytes, progress).hashed()
	useErr := use(stored)
	if _, err := io.Copy(io.Discard, stored); err != nil {
		return fmt.Errorf("read %s from %s: %w", b.Name, s, err)
	}
	if b.SHA256 != "" && stored.sum() != b.SHA256 {
		return fmt.Errorf("%s: %w: its SHA-256 differs from that of the upload", b.Name, ErrCorrupt)
	}
	if useErr != nil {
		return fmt.Errorf("%s: %w", b.Name, useErr)
	}
	return nil
}

// Check reads a backup and compares it with the checksum of its upload. It needs no identity.
func (s *Store) Check(ctx context.Context, b Backup, progress Progress) error {
	if b.SHA256 == "" {
		return fmt.Errorf("%s: %w: it has no recorded checksum", b.Name, ErrCorrupt)
	}
	return s.download(ctx, b, "read back", progress, func(io.Reader) error { return nil })
}

// Read decrypts, decompresses and verifies a backup, and writes its archive to w. Discard the
// output after an error. ErrCorrupt and ErrKey are about the backup; after other errors it may
// still be good.
func (s *Store) Read(ctx context.Context, b Backup, w io.Writer, progress Progress) (info snapshot.Info, err error) {
	err = s.download(ctx, b, "download", progress, func(stored io.Reader) error {
		out := &watchedWriter{w: w}
		info, err = s.decode(stored, out)
		switch {
		case out.err != nil:
			return out.err
		case err == nil, errors.Is(err, ErrKey), errors.Is(err, hastate.ErrPrecondition): // the last is a newer format
			return err
		}
		return fmt.Errorf("%w: %s", ErrCorrupt, err.Error())
	})
	return info, err
}

type watchedWriter struct {
	w   io.Writer
	err error
}

func (w *watchedWriter) Write(p []byte) (n int, err error) {
	n, w.err = w.w.Write(p)
	return n, w.err
}

// decode recognizes encryption and compression by content, so it also reads a plain archive.
func (s *Store) decode(r io.Reader, w io.Writer) (snapshot.Info, error) {
	r, encrypted := startsWith(r, "age-encryption.org/")
	if encrypted {
		if len(s.identities) == 0 {
			return snapshot.Info{}, fmt.Errorf("%w: it is encrypted: set --backup-identity-file", ErrKey)
		}
		var err error
		r, err = age.Decrypt(r, s.identities...)
		if _, wrong := errors.AsType[*age.NoIdentityMatchError](err); wrong {
			return snapshot.Info{}, fmt.Errorf(
				"%w: it was encrypted to another key than those in --backup-identity-file",
				ErrKey,
			)
		}
		if err != nil {
			return snapshot.Info{}, err
		}
	}
	r, compressed := startsWith(r, "\x28\xb5\x2f\xfd")
	if compressed {
		d, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(32<<20))
		if err != nil {
			return snapshot.Info{}, err
		}
		defer d.Close()
		r = d
	}
	return snapshot.Inspect(io.TeeReader(r, w))
}

func startsWith(r io.Reader, magic string) (io.Reader, bool) {
	buffered := bufio.NewReader(r)
	head, err := buffered.Peek(len(magic))
	return buffered, err == nil && bytes.Equal(head, []byte(magic))
}

// Found is the result of Newest.
type Found struct {
	Backup Backup
	Info   snapshot.Info
	// Skipped says why each newer backup is unusable. It is also set with an error.
	Skipped []error
}

// Newest finds the newest backup that verifies, of one cluster or (with an empty clusterID) of any.
// Unless f is nil, it replaces the content of f with the archive and rewinds f. Only corrupt and
// unfinished backups are skipped: after a wrong key or a failure of the store, falling back to an
// older backup would lose data needlessly.
func (s *Store) Newest(ctx context.Context, clusterID string, f *os.File, progress Progress) (found Found, err error) {
	list, err := s.List(ctx, clusterID)
	if err != nil {
		return found, err
	}
	for _, b := range list {
		if b.Status == Incomplete {
			continue
		}
		found.Info, err = s.ReadToFile(ctx, b, f, progress)
		if !errors.Is(err, ErrCorrupt) {
			found.Backup = b
			return found, err
		}
		found.Skipped = append(found.Skipped, err)
	}
	if len(found.Skipped) > 0 {
		return found, fmt.Errorf("%w in %s: %w", ErrNoBackup, s, found.Skipped[0])
	}
	return found, fmt.Errorf("%w in %s", ErrNoBackup, s)
}

// ReadToFile is Read that replaces the content of f and rewinds it. With a nil f, it only verifies.
func (s *Store) ReadToFile(ctx context.Context, b Backup, f *os.File, progress Progress) (snapshot.Info, error) {
	if f == nil {
		return s.Read(ctx, b, io.Discard, progress)
	}
	if err := f.Truncate(0); err != nil {
		return snapshot.Info{}, err
	}
	info, err := s.Read(ctx, b, io.NewOffsetWriter(f, 0), progress)
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	return info, err
}
