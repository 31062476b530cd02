// SPDX-License-Identifier: Apache-2.0

// Package backupstore keeps backups in a directory or an S3 bucket.
//
// A backup is two objects. NAME is an archive (see package snapshot), compressed with zstd and
// optionally encrypted with age, so standard tools can unpack it. NAME.json is its manifest:
// written as incomplete before the upload, and as good once the upload has been read back. Names
// are unique, so nothing depends on conditional writes.
package backupstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"filippo.io/age"

	"github.com/hastate/hastate/internal/base/input"
)

var (
	// ErrNoBackup means that the store was read and holds no good backup.
	ErrNoBackup = errors.New("no good backup")
	// ErrCorrupt means that a backup was read and is corrupt or truncated.
	ErrCorrupt = errors.New("the backup is corrupt")
	// ErrManifest means that the store was listed, but a manifest in it is unreadable.
	ErrManifest = errors.New("cannot read the manifest")
	// ErrKey means that a backup is encrypted and no identity decrypts it.
	ErrKey = errors.New("cannot decrypt the backup")
)

// Config says where backups are and how they are encrypted.
type Config struct {
	// Location is a directory, s3://BUCKET/PREFIX or, for reading, a single file or backup.
	Location string
	// Endpoint is the URL of the S3 server. Default: $AWS_ENDPOINT_URL_S3, $AWS_ENDPOINT_URL, then
	// Amazon S3.
	Endpoint string
	// Region defaults to $AWS_REGION, $AWS_DEFAULT_REGION, then what the server reports.
	Region string
	// CAFile holds the certificates that the S3 server is verified with, instead of the system's.
	CAFile string
	// Addressing is auto (the default), path or virtual.
	Addressing string
	// CredentialsFile, in the format of ~/.aws/credentials, replaces the credentials from the
	// environment.
	CredentialsFile string
	// Recipients are the age public keys that new backups are encrypted to.
	Recipients []string
	// IdentityFile holds the age private keys that backups are decrypted with.
	IdentityFile string
}

// objects is a flat set of named objects. A missing one is reported as fs.ErrNotExist.
type objects interface {
	// prepare makes the location ready for writing.
	prepare() error
	// put makes an object visible whole or not at all.
	put(ctx context.Context, name string, r io.Reader) error
	get(ctx context.Context, name string) (io.ReadCloser, error)
	// list returns the sizes by name.
	list(ctx context.Context) (map[string]int64, error)
	// remove succeeds if the object does not exist.
	remove(ctx context.Context, name string) error
	// abort removes what an interrupted put left behind.
	abort(ctx context.Context, name string) error
}

// Store is a place with backups. It is safe for concurrent use, also by several processes.
type Store struct {
	location   string
	only       string // the one backup that the location names, if any
	objects    objects
	recipients []age.Recipient
	identities []age.Identity
}

// Open checks a configuration and reads its key and CA files. It does not contact the store.
func Open(c Config) (s *Store, err error) {
	s = &Store{}
	s.location, err = parseLocation(c.Location)
	if err != nil {
		return nil, err
	}
	c.Location, s.only = splitName(s.location)
	if !IsS3(c.Location) {
		s.objects = directory(c.Location)
	} else {
		s.objects, err = openBucket(c)
		if err != nil {
			return nil, err
		}
	}
	for i, text := range c.Recipients {
		parsed, err := age.ParseRecipients(strings.NewReader(text))
		if err != nil { // it quotes the text, which may be a private key
			return nil, fmt.Errorf("backup recipient %d is not an age public key (age1...)", i+1)
		}
		s.recipients = append(s.recipients, parsed...)
	}
	if len(s.recipients) > 0 {
		if _, err := age.Encrypt(io.Discard, s.recipients...); err != nil {
			return nil, fmt.Errorf("backup recipients: %w", err)
		}
	}
	if c.IdentityFile != "" {
		s.identities, err = readIdentities(c.IdentityFile)
		if err != nil {
			return nil, err
		}
	}
	return s, nil
}

const maxIdentityBytes = 1 << 20

// readIdentities accepts what editors and secret stores do to a key file: byte order marks, UTF-16
// and space around lines.
func readIdentities(path string) ([]age.Identity, error) {
	if strings.Contains(path, "AGE-SECRET-KEY-") {
		return nil, errors.New("the backup identity must be the name of a file, not the key itself")
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read the backup identity: %w", err)
	}
	defer func() { _ = f.Close() }() // only read from
	data, err := io.ReadAll(io.LimitReader(f, maxIdentityBytes+1))
	if err != nil {
		return nil, fmt.Errorf("read the backup identity: %w", err)
	}
	var text strings.Builder
	for line := range strings.Lines(string(input.Text(data))) {
		text.WriteString(strings.TrimSpace(line) + "\n")
	}
	identities, err := age.ParseIdentities(strings.NewReader(text.String())) // its error may quote a part of a key
	cause := "it must have the private key (AGE-SECRET-KEY-...) on a line of its own, and otherwise only # comments"
	switch start := strings.TrimSpace(text.String()); {
	case len(data) > maxIdentityBytes:
		cause = "it is larger than 1 MiB"
	case err == nil:
		return identities, nil
	case strings.HasPrefix(start, "age1"):
		cause = "it has a public key, but decrypting needs the private key (AGE-SECRET-KEY-...)"
	case strings.HasPrefix(start, "age-encryption.org/"), strings.HasPrefix(start, "-----BEGIN AGE ENCRYPTED FILE"):
		cause = "it is encrypted: decrypt it with 'age -d' first"
	}
	return nil, fmt.Errorf("%s is not an age identity file: %s", path, cause)
}

// String is the location. It holds no secret.
func (s *Store) String() string { return s.location }

// Prepare creates the directory if it is missing. A bucket must exist already.
func (s *Store) Prepare() error { return s.objects.prepare() }

// Warning says that the last deleted backup is still in a versioned bucket, or is empty.
func (s *Store) Warning() string {
	if b, ok := s.objects.(*bucket); ok {
		if err := b.versionsKept.Load(); err != nil && *err != nil {
			return fmt.Sprintf(
				"deleted backups, and the purged sessions in them, stay in the versioned bucket %s (%q): "+
					"allow s3:ListBucketVersions and s3:DeleteObjectVersion, "+
					"or expire noncurrent versions with a lifecycle rule",
				b.name, *err,
			)
		}
	}
	return ""
}
