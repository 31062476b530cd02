// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"context"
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
	must(
		0,
		os.WriteFile(
			c.CAFile,
			pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}),
			0o600,
		),
	)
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

// mockBucket opens a bucket whose connections all go to a local handler, whatever the endpoint.
func mockBucket(t *testing.T, c Config, handler http.HandlerFunc) *bucket {
	t.Helper()
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_ACCESS_KEY_ID", "modelkey")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "testsecret")
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	c.Location, c.Region = "s3://bucket/p", "us-east-1"
	b := must(openBucket(c))
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", server.Listener.Addr().String())
	}
	b.transport.Proxy, b.transport.DialContext, b.transport.DialTLSContext = nil, dial, dial
	return b
}

func TestS3_GoogleCloudStorage(t *testing.T) {
	b := mockBucket(
		t,
		Config{Endpoint: "https://storage.googleapis.com"},
		func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPut || string(must(io.ReadAll(r.Body))) != "stream" {
				http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
			}
		},
	)
	ctx := t.Context()
	err := errors.Join(b.put(ctx, "a", strings.NewReader("stream")), b.abort(ctx, "b"), b.remove(ctx, "b"))
	if err != nil {
		t.Error(err)
	}
}

func TestS3_AddressingAndCredentials(t *testing.T) {
	file := filepath.Join(t.TempDir(), "keys")
	handler := func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "bucket.store.test" || !strings.Contains(r.Header.Get("Authorization"), "=backupkey/") {
			http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
			return
		}
		_, _ = io.WriteString(w, "<ListBucketResult></ListBucketResult>")
	}
	check := func(b *bucket, want string) {
		t.Helper()
		_, err := b.list(t.Context())
		if (err == nil) != (want == "") ||
			err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "testsecret")) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	c := Config{Endpoint: "https://store.test", Addressing: "virtual"}
	check(mockBucket(t, c, handler), "from AWS_ACCESS_KEY_ID")
	anonymous := mockBucket(t, c, handler)
	for name, value := range map[string]string{
		"AWS_SECRET_ACCESS_KEY":       "",
		"AWS_SHARED_CREDENTIALS_FILE": file,
		"AWS_CONFIG_FILE":             file,
		"AWS_PROFILE":                 "model",
	} {
		t.Setenv(name, value)
	}
	check(anonymous, "no S3 credentials were found")

	c.CredentialsFile = file
	b := mockBucket(t, c, handler)
	check(b, file+": no such file")
	const keys = "[default]\naws_access_key_id = backupkey\naws_secret_access_key = testsecret\n"
	for _, step := range [][2]string{
		{strings.Replace(keys, "default", "model", 1), ""},
		{"testsecret\n", "malformed"},
		{strings.Replace(keys, "backupkey", "oldkey", 1), file},
		{keys, ""},
		{"\ufeff" + strings.ReplaceAll(keys, "\n", "\r\n"), ""},
	} {
		must(0, os.WriteFile(file, []byte(step[0]), 0o600))
		check(b, step[1])
	}
}

func TestS3_RemovesOldVersionsOrWarns(t *testing.T) {
	for locked, want := range map[string]string{"none": ",v1,marker,", "v1": ","} {
		removed := make(chan string, 10)
		b := mockBucket(t, Config{Endpoint: "https://store.test"}, func(w http.ResponseWriter, r *http.Request) {
			switch version := r.URL.Query().Get("versionId"); {
			case r.Method == http.MethodHead:
				w.Header().Set("Last-Modified", "Sat, 01 Jan 2000 00:00:00 GMT")
				w.Header().Set("X-Amz-Version-Id", "v1")
			case r.Method == http.MethodGet:
				_, _ = io.WriteString(w,
					`<ListVersionsResult><DeleteMarker><Key>p/a</Key><VersionId>marker</VersionId></DeleteMarker>
					<Version><Key>p/a</Key><VersionId>v1</VersionId></Version><Version><Key>p/ab</Key><VersionId>other</VersionId></Version></ListVersionsResult>`)
			case version == locked:
				w.WriteHeader(http.StatusForbidden)
			default:
				removed <- version + ","
				w.WriteHeader(http.StatusNoContent)
			}
		})
		must(0, b.remove(t.Context(), "a"))
		var got strings.Builder
		for len(removed) > 0 {
			got.WriteString(<-removed)
		}
		if warning := (&Store{objects: b}).Warning(); got.String() != want || (warning == "") != (locked == "none") {
			t.Errorf("removed %q, want %q; warning: %q", &got, want, warning)
		}
	}
}
