// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/hastate/hastate/snapshot"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// archiveOf returns an archive with an incompressible state.
func archiveOf(cluster string, index uint64, second int64) []byte {
	state := make([]byte, 300<<10)
	_, _ = rand.Read(state)
	var out bytes.Buffer
	h := snapshot.NewHeader(
		snapshot.Stream{ClusterID: cluster, Index: index, Revision: index, Size: int64(len(state))},
		true,
		time.Unix(second, 0),
		"test",
	)
	must(snapshot.WriteArchive(&out, h, bytes.NewReader(state)))
	return out.Bytes()
}

func put(ctx context.Context, s *Store, archive []byte) (Backup, error) {
	return s.Put(ctx, func(w io.Writer) error {
		_, err := w.Write(archive)
		return err
	}, "", nil)
}

func newKey(t *testing.T) (recipients []string, file string) {
	t.Helper()
	id, file := must(age.GenerateX25519Identity()), filepath.Join(t.TempDir(), "key")
	must(0, os.WriteFile(file, []byte(id.String()), 0o600))
	return []string{id.Recipient().String()}, file
}

func flip(path string, offset int) {
	data := must(os.ReadFile(path))
	data[offset] ^= 1
	must(0, os.WriteFile(path, data, 0o600))
}

func TestNewest_SkipsCorruptBackupsButNotAWrongKey(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	recipients, key := newKey(t)
	writer := must(Open(Config{Location: dir, Recipients: recipients}))
	if _, err := writer.Newest(ctx, "", nil, nil); !errors.Is(err, ErrNoBackup) {
		t.Fatalf("empty store: %v", err)
	}
	want := archiveOf("c", 2, 100)                                            // from a leader whose clock is behind
	must(put(ctx, must(Open(Config{Location: dir})), archiveOf("c", 1, 200))) // readable without a key
	good := must(put(ctx, writer, want))
	flip(filepath.Join(dir, must(put(ctx, writer, archiveOf("c", 3, 300))).Name), 200<<10)
	flip(filepath.Join(dir, must(put(ctx, writer, archiveOf("c", 4, 400))).Name), 40) // in the wrapped key
	bare := filepath.Join(dir, must(put(ctx, writer, archiveOf("c", 5, 500))).Name)
	must(0, errors.Join(os.Remove(bare+manifestSuffix), os.Truncate(bare, 100<<10)))

	f := must(os.Create(filepath.Join(t.TempDir(), "archive")))
	defer f.Close()
	found, err := must(Open(Config{Location: dir, IdentityFile: key})).Newest(ctx, "", f, nil)
	if err != nil ||
		found.Backup.Name != good.Name ||
		len(found.Skipped) != 3 ||
		!bytes.Equal(must(io.ReadAll(f)), want) {
		t.Fatalf("found %+v, %v; want %s", found, err, good.Name)
	}
	_, other := newKey(t)
	for _, identity := range []string{"", other} {
		_, err := must(Open(Config{Location: dir, IdentityFile: identity})).Newest(ctx, "", nil, nil)
		if !errors.Is(err, ErrKey) {
			t.Errorf("identity %q: %v, want ErrKey", identity, err)
		}
	}
}

func TestNewest_SingleFileAndMissingDirectory(t *testing.T) {
	dir, archive := t.TempDir(), archiveOf("c", 7, 1)
	must(0, os.WriteFile(filepath.Join(dir, "plain"), archive, 0o600))
	for _, name := range []string{"plain", must(put(t.Context(), must(Open(Config{Location: dir})), archive)).Name} {
		found, err := must(Open(Config{Location: filepath.Join(dir, name)})).Newest(t.Context(), "", nil, nil)
		if err != nil || found.Info.Header.GetIndex() != 7 {
			t.Errorf("%s: %+v, %v", name, found, err)
		}
	}
	_, err := must(Open(Config{Location: filepath.Join(dir, "missing")})).Newest(t.Context(), "", nil, nil)
	if err == nil || errors.Is(err, ErrNoBackup) {
		t.Errorf("a missing directory must not look empty: %v", err)
	}
}

// faulty replaces the upload of archives.
type faulty struct {
	objects
	upload func(name string, r io.Reader) error
}

func (f faulty) put(ctx context.Context, name string, r io.Reader) error {
	if strings.HasSuffix(name, manifestSuffix) {
		return f.objects.put(ctx, name, r)
	}
	return f.upload(name, r)
}

func TestPut_FailureLeavesNothing(t *testing.T) {
	ctx, dir, archive := t.Context(), t.TempDir(), archiveOf("c", 1, 1)
	s := must(Open(Config{Location: dir}))
	if _, err := put(ctx, s, archive[:len(archive)-1]); err == nil {
		t.Error("a truncated archive was stored")
	}
	s.objects = faulty{s.objects, func(name string, r io.Reader) error {
		return directory(dir).put(ctx, name, bytes.NewReader(must(io.ReadAll(r))[1:]))
	}}
	if _, err := put(ctx, s, archive); !errors.Is(err, ErrCorrupt) {
		t.Errorf("a store that loses a byte: %v", err)
	}
	if left := must(os.ReadDir(dir)); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

func TestPut_HungStoreReleasesTheState(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s, released := must(Open(Config{Location: t.TempDir()})), make(chan struct{})
	s.objects = faulty{s.objects, func(string, io.Reader) error {
		cancel()
		<-released // like a file system call, which ignores the context
		return ctx.Err()
	}}
	_, err := s.Put(ctx, func(w io.Writer) error {
		defer close(released)
		_, err := w.Write(archiveOf("c", 1, 1))
		return err
	}, "", nil)
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
}

func TestOpen_RefusesWithoutQuotingSecrets(t *testing.T) {
	const local = "http://127.0.0.1:1"
	for _, c := range []Config{
		{},
		{Location: "gs://key:SECRET@bucket"},
		{Location: "s3:/bucket"},
		{Location: "s3://", Endpoint: local},
		{Location: "s3://key:SECRET@bucket/p", Endpoint: local},
		{Location: "s3://key:SECRET/x@bucket/p", Endpoint: local},
		{Location: "s3://bucket/p?key=SECRET", Endpoint: local},
		{Location: "s3://bucket", Endpoint: "http://key:SECRET@127.0.0.1:1"},
		{Location: "s3://bucket", Endpoint: "127.0.0.1:1"},
		{Location: "s3://bucket", Endpoint: local, CAFile: "ca.pem"},
		{Location: "dir", Recipients: []string{"AGE-SECRET-KEY-1X"}},
		{Location: "dir", IdentityFile: "AGE-SECRET-KEY-1X"},
	} {
		if _, err := Open(c); err == nil || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestProviders_HonorMetadataDisabled(t *testing.T) {
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	for _, name := range []string{
		"AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI",
	} {
		t.Setenv(name, "")
	}
	for _, p := range newCredentialChain("").sources {
		if _, role := p.Provider.(*credentials.IAM); role {
			t.Error("the instance role is among the providers")
		}
	}
}
