// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"flag"
	"os"
	"path/filepath"
	"testing"

	"filippo.io/age"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/hastate/hastate/internal/base/proc"
)

var minioPath = flag.String("minio", "",
	"the MinIO server to test backups with; scripts/model-server.sh minio installs one")

const (
	s3Key, s3Secret = "testkey", "test-s3-secret"
	s3Region        = "us-east-1"
	s3Bucket        = "backups"
)

// s3Server is a real MinIO on loopback, with one bucket.
type s3Server struct {
	t            *testing.T
	dir, address string
	process      *proc.Process
	client       *minio.Client
}

// startMinIO starts a server, or skips the test. Programs started afterward inherit its keys and
// never look for an instance role.
func startMinIO(t *testing.T) *s3Server {
	t.Helper()
	if *minioPath == "" {
		t.Skip(`needs a MinIO server: -args -minio "$(scripts/model-server.sh minio)"`)
	}
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID":         s3Key,
		"AWS_SECRET_ACCESS_KEY":     s3Secret,
		"AWS_SESSION_TOKEN":         "",
		"AWS_EC2_METADATA_DISABLED": "true",
	} {
		_ = os.Setenv(name, value) //nolint:usetesting // t.Setenv rules out parallel tests, and all set the same values
	}
	m := &s3Server{t: t, dir: t.TempDir(), address: addresses(t, 1)[0]}
	var err error
	m.client, err = minio.New(m.address, &minio.Options{
		Creds:      credentials.NewStaticV4(s3Key, s3Secret, ""),
		Region:     s3Region,
		MaxRetries: 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	m.start()
	return m
}

// start starts the server again, with its data.
func (m *s3Server) start() {
	m.t.Helper()
	m.process = start(m.t, proc.Spec{
		Name: "minio",
		Path: *minioPath,
		Args: []string{
			"server", filepath.Join(m.dir, "data"), "--address", m.address, "--certs-dir",
			filepath.Join(m.dir, "certs"), "--quiet",
		},
		Env: []string{
			"HOME=" + m.dir, "MINIO_UPDATE=off", "MINIO_BROWSER=off", "MINIO_CALLHOME_ENABLE=off", "MINIO_CI_CD=on",
			"MINIO_ROOT_USER=" + s3Key, "MINIO_ROOT_PASSWORD=" + s3Secret,
		},
	})
	eventually(m.t, "MinIO with a bucket", func() error {
		if exists, err := m.client.BucketExists(m.t.Context(), s3Bucket); exists || err != nil {
			return err
		}
		return m.client.MakeBucket(m.t.Context(), s3Bucket, minio.MakeBucketOptions{})
	})
}

// stop kills the server.
func (m *s3Server) stop() {
	m.t.Helper()
	kill(m.t, m.process)
}

// flags are those with which hanode and hactl reach the server.
func (m *s3Server) flags() []string {
	return []string{"--s3-endpoint", "http://" + m.address, "--s3-region", s3Region}
}

func (*s3Server) location(prefix string) string { return "s3://" + s3Bucket + "/" + prefix }

// newAgeKey returns a public key and the file with its private key.
func newAgeKey(t *testing.T) (recipient, identityFile string) {
	t.Helper()
	identity, err := age.GenerateX25519Identity()
	identityFile = filepath.Join(t.TempDir(), "backup.key")
	if err == nil {
		err = os.WriteFile(identityFile, []byte(identity.String()+"\n"), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return identity.Recipient().String(), identityFile
}
