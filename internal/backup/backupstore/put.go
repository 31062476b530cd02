// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
)

// cleanupTimeout bounds the removal of a failed backup. What remains is listed as Incomplete.
const cleanupTimeout = 5 * time.Second

// Progress is told how many of the total bytes a step has processed. It may be nil, and must not
// block.
type Progress func(step string, done, total int64)

// Put stores the archive that save writes under a new name, reads it back, and records it as good.
// The writer that save gets fails as soon as ctx ends, even if the store hangs.
func (s *Store) Put(
	ctx context.Context,
	save func(io.Writer) error,
	fingerprint string,
	progress Progress,
) (Backup, error) {
	archive, stop := produce(ctx, save)
	defer stop()
	var head bytes.Buffer
	r, err := snapshot.NewReader(io.TeeReader(archive, &head))
	if err != nil {
		return Backup{}, err
	}
	b, err := s.newBackup(r.Header())
	if err != nil {
		return Backup{}, err
	}
	b.Fingerprint = fingerprint
	if err := s.Record(ctx, b); err != nil {
		return Backup{}, err
	}
	b.Bytes, b.SHA256, err = s.upload(ctx, b.Name,
		newMeter(ctx, io.MultiReader(&head, archive), "upload", snapshot.ArchiveSize(r.Header()), progress))
	stop()
	if err == nil {
		err = s.Check(ctx, b, progress)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		_ = s.Delete(ctx, b) // retention tries again
		return Backup{}, err
	}
	b.Status = Good
	b.Current = b.Created
	return b, s.Record(ctx, b)
}

func (s *Store) newBackup(h *pb.ArchiveHeader) (Backup, error) {
	var random [4]byte
	_, _ = rand.Read(random[:]) // never fails
	name := fmt.Sprintf("%s%s-%s-%d-%x.snap.zst",
		namePrefix, time.UnixMilli(h.GetCreatedUnixMs()).UTC().Format(nameTime), h.GetClusterId(), h.GetIndex(), random)
	if len(s.recipients) > 0 {
		name += ".age"
	}
	b, ok := parseName(name)
	if !ok {
		return b, fmt.Errorf("cluster ID %q cannot be part of a backup's name", h.GetClusterId())
	}
	b.Status = Incomplete
	b.Revision = h.GetRevision()
	b.Summary = h.GetSummary()
	return b, nil
}

// produce returns what write writes, in a goroutine that stop ends and waits for.
func produce(ctx context.Context, write func(io.Writer) error) (_ io.Reader, stop func()) {
	r, w := io.Pipe()
	var wg sync.WaitGroup
	wg.Go(func() { _ = w.CloseWithError(write(w)) })
	release := context.AfterFunc(ctx, func() { _ = w.CloseWithError(context.Cause(ctx)) })
	return r, func() {
		release()
		_ = r.Close()
		wg.Wait()
	}
}

func (s *Store) upload(ctx context.Context, name string, archive io.Reader) (size int64, sum string, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	encoded, stop := produce(ctx, func(w io.Writer) error { return s.encode(w, archive) })
	defer stop()
	sent := newMeter(ctx, encoded, "", 0, nil).hashed()
	if err := s.objects.put(ctx, name, sent); err != nil {
		return 0, "", fmt.Errorf("upload to %s: %w", s, cmp.Or(sent.err, err))
	}
	return sent.done, sent.sum(), nil
}

// encode compresses and encrypts an archive, and verifies it on the way: a node without an identity
// cannot do so later.
func (s *Store) encode(w io.Writer, archive io.Reader) error {
	finish := func() error { return nil }
	if len(s.recipients) > 0 {
		encrypted, err := age.Encrypt(w, s.recipients...)
		if err != nil {
			return err
		}
		w = encrypted
		finish = encrypted.Close
	}
	compressed, err := zstd.NewWriter(
		w,
		zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(1<<20),
	)
	if err != nil {
		return err
	}
	if _, err := snapshot.Inspect(io.TeeReader(archive, compressed)); err != nil {
		return err
	}
	return errors.Join(compressed.Close(), finish())
}
