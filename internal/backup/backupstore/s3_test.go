// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"encoding/pem"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
)

func TestS3_VerifiesTheServerWithTheCAFile(t *testing.T) {
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_ACCESS_KEY_ID", "testkey")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "testsecret")
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "<ListBucketResult></ListBucketResult>")
	}))
	defer server.Close()
	c := Config{Location: "s3://bucket/prefix", Endpoint: server.URL, Region: "us-east-1"}
	if _, err := must(Open(c)).List(t.Context(), ""); err == nil || !strings.Contains(err.Error(), "certificate") {
		t.Errorf("without the CA: %v", err)
	}
	c.CAFile = filepath.Join(t.TempDir(), "ca.pem")
	must(0, os.WriteFile(c.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600))
	if _, err := must(Open(c)).List(t.Context(), ""); err != nil {
		t.Errorf("with the CA: %v", err)
	}
}

func TestStallConn_TimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, op := range []func(stallConn, []byte) (int, error){stallConn.Read, stallConn.Write} {
			conn, _ := net.Pipe()
			if _, err := op(stallConn{conn}, []byte{0}); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Error(err)
			}
		}
	})
}
