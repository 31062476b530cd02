// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"filippo.io/age"

	"github.com/hastate/hastate/internal/base/input"
)

func (f *File) backsUpToS3() bool { return strings.HasPrefix(f.BackupTo, "s3://") }

// readCredentials reads the directory's S3 credentials. If the flags give a file, it plans to copy
// that into the directory.
func (p *Plan) readCredentials(givenPath string) (err error) {
	p.credentials, err = os.ReadFile(p.Path(credentialsFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if givenPath == "" {
		return nil
	}

	given, err := os.ReadFile(givenPath)
	if err != nil {
		return err
	}
	if p.credentials != nil && !bytes.Equal(given, p.credentials) {
		return fmt.Errorf("--s3-credentials-file differs from %s: replace that file, and run init without the flag",
			p.Path(credentialsFile))
	}
	p.credentials = given
	p.writes[credentialsFile] = string(given)
	return nil
}

// checkBackups validates the backup settings without connecting to the store. It drops
// p.credentials if the backups do not go to S3.
func (p *Plan) checkBackups(request Request) error {
	if !p.backsUpToS3() {
		if request.S3Credentials != "" {
			return errors.New("--s3-endpoint and --s3-credentials-file need --backup-to s3://BUCKET/PREFIX")
		}
		p.credentials = nil // the directory may still have them from an earlier run
	}
	if p.BackupTo == "" || request.CheckStore == nil {
		return nil
	}

	credentialsPath := request.S3Credentials
	if credentialsPath == "" && p.credentials != nil {
		credentialsPath = p.Path(credentialsFile)
	}
	if err := request.CheckStore(p.BackupTo, p.S3Endpoint, credentialsPath); err != nil {
		return p.layout.root.key("backup_to").errorf("%w", err)
	}
	return nil
}

// backupRecipient returns the public key of the backup identity. It generates the identity if there
// has never been one.
func (p *Plan) backupRecipient() (string, error) {
	if p.next.Recipient != "" {
		return p.next.Recipient, nil
	}

	path := p.Path(IdentityFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		identity, err := age.GenerateX25519Identity()
		if err != nil {
			return "", fmt.Errorf("%s: %w", path, err)
		}
		p.writes[IdentityFile] = identity.String() + "\n"
		return identity.Recipient().String(), nil
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}

	// The file may have comments around the key.
	for word := range bytes.FieldsSeq(input.Text(data)) {
		if identity, err := age.ParseX25519Identity(string(word)); err == nil {
			return identity.Recipient().String(), nil
		}
	}
	return "", fmt.Errorf("%s: it has no age X25519 private key", path)
}
