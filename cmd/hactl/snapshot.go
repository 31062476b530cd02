// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/base/fsutil"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// standardStream is the file name that stands for standard input or output.
const standardStream = "-"

// archiveChunkBytes is the size of one message of an archive.
const archiveChunkBytes = 256 << 10

func (a *app) snapshotCmd() *cobra.Command {
	var local bool
	save := &cobra.Command{
		Use: "save FILE", Short: "Save the whole state into a new file", Args: exactly(1),
		Long: `Save the whole state to a new file, or to standard output if FILE is "-". --timeout
(default 10s) limits the wait for the first byte; the transfer may take 10 minutes more.

After a permanent loss of quorum, use 'hactl recover', which needs no archive. Only a
cluster at feature level 1 must be rebuilt from one: save each survivor with --local, pick the
highest TERM and then INDEX in 'hactl snapshot inspect', and start a new cluster with
'hanode run --restore-from FILE'.`,
		RunE: func(cmd *cobra.Command, args []string) error { return a.saveSnapshot(cmd, args[0], local) },
	}
	save.Flags().BoolVar(&local, "local", false, "save the state of one node without a quorum; it may be stale")
	var yes bool
	backups := &backupNoun{app: a}
	restore := &cobra.Command{
		Use: "restore FILE", Short: "Replace sessions, groups and models with those of an archive", Args: exactly(1),
		Long: `Replace the sessions, groups and models of the cluster with those of an archive.
The members and the cluster ID are unchanged, and no purge or revocation is undone. If FILE
is "-", the archive is read from standard input, which needs --yes and space for a copy in
$TMPDIR.

Every group gets a new lease. Its primary is demoted, which aborts in-flight requests,
and a model server that cannot be demoted is restarted. Restore when there is no traffic.

In a fleet, each model keeps its version. Otherwise, all servers load the archive's
version at once.`,
		RunE: func(cmd *cobra.Command, args []string) error { return backups.restoreSnapshot(cmd, args[0], yes) },
	}
	restore.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	restore.Flags().StringVar(&backups.from.IdentityFile, "backup-identity-file", "",
		"`file` with the age key for a lost cluster's later backups, whose purges and revocations are repeated")
	return noun("snapshot", "Save, restore and inspect archives of the state", save, restore, a.snapshotInspectCmd())
}

// checkDestination refuses a place that an archive cannot be saved to.
func (a *app) checkDestination(path string) error {
	if path == standardStream {
		if a.raw == nil {
			return usagef("standard output is a terminal and an archive is binary: redirect the output, or name a file")
		}
		return nil
	}
	if _, err := os.Lstat(path); err == nil {
		return adviceError{
			fmt.Errorf("file %s: %w", path, hastate.ErrAlreadyExists),
			"choose another name: an archive is not overwritten",
		}
	}
	if dir := filepath.Dir(path); !isFolder(dir) {
		return adviceError{
			fmt.Errorf("directory %s does not exist: %w", dir, hastate.ErrNotFound),
			"create it, or choose another file",
		}
	}
	return nil
}

func (a *app) saveSnapshot(cmd *cobra.Command, path string, local bool) error {
	if err := a.checkDestination(path); err != nil {
		return err
	}
	write := func(fill func(io.Writer) error) error { return fsutil.Replace(path, fill) }
	leftover := "no file was written"
	if path == standardStream {
		write = func(fill func(io.Writer) error) error { return fill(a.raw) }
		leftover = "discard the output"
		a.out = a.err // the summary must not follow the archive
	}
	begin := cmp.Or(a.timeout, client.DefaultTimeout)
	a.timeout = begin + archiveTimeout
	var size int64
	err := a.with(cmd, archiveTimeout, func(ctx context.Context, c *client.Client) error {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		// Only the transfer may take long, not the wait for its first byte.
		waiting := time.AfterFunc(begin, func() { cancel(context.DeadlineExceeded) })
		defer waiting.Stop()
		kind := client.Once // because an archive may take longer than one attempt
		if local {
			kind = client.OnceAnywhere
		}
		return c.Call(ctx, kind, func(ctx context.Context, cc grpc.ClientConnInterface) error {
			if path == standardStream && size > 0 { // a retry would append a second archive
				return &hastate.OutcomeUnknownError{Reason: "a part of the archive was already written"}
			}
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			sent, err := rpc.SaveSnapshot(ctx, cc, readLevel(local))
			if err != nil {
				return err
			}
			archive := &archiveReader{archive: sent, begun: func() { waiting.Stop() }}
			err = write(archive.checkedTo)
			size = archive.size
			return err
		})
	})
	if errors.Is(err, hastate.ErrOutcomeUnknown) {
		// Nothing was to be changed, so nothing is unknown.
		text := err.Error()
		if unknown, ok := errors.AsType[*hastate.OutcomeUnknownError](err); ok {
			text = unknown.Reason
		}
		if size == 0 {
			text = fmt.Sprintf("no node started sending within %v: %s", begin, text)
		} else {
			text = "the transfer was interrupted: " + text
		}
		err = adviceError{errors.New(text), leftover + ": see hactl status, and run it again"}
	}
	if err != nil {
		return fmt.Errorf("save snapshot: %w", err)
	}
	return a.printArchive(path, size, "saved")
}

func isFolder(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func (a *app) printArchive(path string, size int64, verb string) error {
	saved := struct {
		File  string `json:"file"`
		Bytes int64  `json:"bytes"`
	}{filepath.ToSlash(path), size}
	return a.printValue(saved, func(t table) { t.line("%s: %d bytes %s", path, size, verb) })
}

// archiveReader reads an archive that a node sends.
type archiveReader struct {
	archive io.Reader
	begun   func() // called with the first bytes
	size    int64
	// file gets all that is read, and err is why that or the transfer broke off.
	file io.Writer
	err  error
}

// checkedTo writes the archive to a file, and checks it on its way, so that the file need not be
// read again.
func (r *archiveReader) checkedTo(file io.Writer) error {
	r.file = file
	_, err := checkArchive(r)
	return cmp.Or(r.err, err)
}

func (r *archiveReader) Read(p []byte) (int, error) {
	n, err := r.archive.Read(p)
	if r.size == 0 && n > 0 {
		r.begun()
	}
	r.size += int64(n)
	if err == nil {
		n, err = r.file.Write(p[:n])
	}
	if errors.Is(err, io.EOF) && r.size == 0 {
		err = io.ErrUnexpectedEOF
	}
	if err != nil && !errors.Is(err, io.EOF) {
		r.err = err
	}
	return n, err
}

// openArchive opens a file, or standard input.
func (a *app) openArchive(path string) (io.ReadCloser, error) {
	switch {
	case path != standardStream:
		return os.Open(path)
	case a.terminal() != nil:
		return nil, usagef("standard input is a terminal: pipe an archive into it, or name a file")
	}
	return io.NopCloser(a.in), nil
}

func isRegular(f *os.File) bool {
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular()
}

// spool copies a stream to an unlinked temporary file, so that it can be verified before any of it
// is used.
func spool(source io.Reader) (*os.File, error) {
	f, err := os.CreateTemp("", "hactl-")
	if err != nil {
		return nil, err
	}
	if err = os.Remove(f.Name()); err == nil {
		_, err = io.Copy(f, source)
	}
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func (b *backupNoun) restoreSnapshot(cmd *cobra.Command, path string, yes bool) error {
	if path == standardStream && !yes {
		return usageError{
			adviceError{
				errors.New("not confirmed: cannot ask while standard input is the archive"),
				"nothing was done: repeat it with --yes to confirm",
			},
		}
	}
	source, err := b.openArchive(path)
	if err != nil {
		return fmt.Errorf("restore snapshot: %w", err)
	}
	defer func() { _ = source.Close() }() // only read from
	f, isFile := source.(*os.File)
	if !isFile || !isRegular(f) {
		if f, err = spool(source); err != nil {
			return fmt.Errorf("restore snapshot: copy %s to a temporary file: %w", path, err)
		}
		defer func() { _ = f.Close() }()
	}
	return b.restoreFile(cmd, f, path, yes)
}

// restoreFile verifies the archive in f, which path names to the user, and restores it.
func (b *backupNoun) restoreFile(cmd *cobra.Command, f *os.File, path string, yes bool) error {
	info, err := checkArchive(f)
	if err != nil {
		return fmt.Errorf("restore snapshot %s: %w", path, err)
	}
	// The client stays with the cluster that answers here: no other one can be overwritten.
	now, err := b.askStatus(cmd, &pb.StatusRequest{})
	if err != nil {
		return fmt.Errorf("restore snapshot: %w", err)
	}
	later, err := spool(strings.NewReader(""))
	if err != nil {
		return fmt.Errorf("restore snapshot: %w", err)
	}
	defer func() { _ = later.Close() }()
	if err := b.downloadLater(cmd, info.Header, now.GetHeader().GetClusterId(), later); err != nil {
		return fmt.Errorf("restore snapshot: nothing was changed: %w", err)
	}
	if err := b.confirm(yes, restoreQuestion(now, path, info.Header)); err != nil {
		return err
	}
	resp, err := call(b.app, cmd, client.Once, archiveTimeout,
		func(ctx context.Context, cc grpc.ClientConnInterface) (*pb.RestoreSnapshotResponse, error) {
			archive := io.NewSectionReader(f, 0, info.Size)
			return sendArchive(ctx, cc, io.MultiReader(archive, io.NewSectionReader(later, 0, math.MaxInt64)))
		})
	if err != nil {
		return fmt.Errorf("restore snapshot: %w", err)
	}
	return b.print(resp, func(t table) {
		t.line("%d records restored", resp.GetRecords())
		for _, group := range resp.GetEndedRollouts() {
			t.line("the rollout of group %s was ended by the restore; "+
				"its instances now load the group's desired model: hactl rollout status %s",
				group, group)
		}
	})
}

// restoreQuestion names what is overwritten so that nobody takes one cluster for another.
func restoreQuestion(now *pb.StatusResponse, path string, archive *pb.ArchiveHeader) string {
	var nodes []string
	for _, m := range now.GetMembers() {
		nodes = append(nodes, m.GetNodeId()+" at "+m.GetAddress())
	}
	return fmt.Sprintf("replace the sessions, groups and models of cluster %s (%s; "+
		"%s, revision %d) by those of %s (cluster %s, revision %d, written %s), "+
		"end any rollout, and demote every primary, which aborts its in-flight requests?",
		now.GetHeader().GetClusterId(), listed(nodes), counted(len(now.GetGroups()), "group"),
		now.GetHeader().GetRevision(),
		path, archive.GetClusterId(), archive.GetRevision(), stamp(archive.GetCreatedUnixMs()))
}

func sendArchive(
	ctx context.Context,
	cc grpc.ClientConnInterface,
	archive io.Reader,
) (*pb.RestoreSnapshotResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewClusterServiceClient(cc).RestoreSnapshot(ctx)
	if err != nil {
		return nil, err
	}
	buf := make([]byte, archiveChunkBytes)
	for {
		n, err := io.ReadFull(archive, buf)
		if n > 0 {
			// io.EOF: the node has answered early; the reply says why.
			sendErr := stream.Send(&pb.RestoreSnapshotRequest{Chunk: buf[:n]})
			if errors.Is(sendErr, io.EOF) {
				break
			}
			if sendErr != nil {
				return nil, sendErr
			}
		}
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("read archive: %w", err)
		}
	}
	return stream.CloseAndRecv()
}
