// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	// partBytes is the upload buffer; minio-go's default for an unknown length is over 500 MiB. S3
	// allows 10,000 parts, so a compressed backup can have 78 GiB.
	partBytes = 8 << 20
	// stallTimeout ends a request on which no byte has moved.
	stallTimeout = 30 * time.Second
	s3Attempts   = 3
)

// bucket keeps objects under a prefix of an S3 bucket.
type bucket struct {
	client      *minio.Client
	transport   *http.Transport
	credentials *credentialChain
	name        string
	prefix      string
	// versionsKept is the result of the last attempt to remove the old versions of an object.
	versionsKept atomic.Pointer[error]
}

// openBucket does not quote what it refuses: a URL may contain a password.
func openBucket(c Config) (*bucket, error) {
	name, prefix, _ := strings.Cut(strings.TrimPrefix(c.Location, "s3://"), "/")
	if s3utils.CheckValidBucketName(name) != nil || strings.Contains(name, ":") || strings.ContainsAny(prefix, "?@") {
		return nil, errors.New("the backup location must be s3://BUCKET/PREFIX, " +
			"with a valid bucket name and without a host, credentials or query")
	}
	if prefix = strings.Trim(path.Clean("/"+prefix), "/"); prefix != "" {
		prefix += "/"
	}
	endpoint, err := url.Parse(cmp.Or(c.Endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"),
		"https://s3.amazonaws.com"))
	if err != nil ||
		endpoint.Scheme != "http" && endpoint.Scheme != "https" ||
		endpoint.Host == "" ||
		endpoint.User != nil ||
		strings.Trim(endpoint.Path, "/") != "" ||
		endpoint.RawQuery != "" {
		return nil, errors.New(
			"the S3 endpoint must be https://HOST[:PORT] or http://HOST[:PORT], without credentials or a path",
		)
	}
	if c.CAFile != "" && endpoint.Scheme != "https" {
		return nil, errors.New("an S3 CA file needs an https endpoint")
	}
	lookup, ok := map[string]minio.BucketLookupType{
		"auto": minio.BucketLookupAuto, "path": minio.BucketLookupPath, "virtual": minio.BucketLookupDNS,
	}[cmp.Or(c.Addressing, "auto")]
	if !ok {
		return nil, fmt.Errorf("the S3 addressing style is %q, but must be auto, path or virtual", c.Addressing)
	}
	chain := newCredentialChain(c.CredentialsFile)
	transport, err := newTransport(c.CAFile)
	if err != nil {
		return nil, err
	}
	client, err := minio.New(endpoint.Host, &minio.Options{
		Creds: credentials.New(chain), BucketLookup: lookup, Secure: endpoint.Scheme == "https", Transport: transport,
		Region: cmp.Or(c.Region, os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")), MaxRetries: s3Attempts,
	})
	if err != nil {
		return nil, fmt.Errorf("S3 endpoint: %w", err)
	}
	return &bucket{client: client, transport: transport, credentials: chain, name: name, prefix: prefix}, nil
}

func newTransport(caFile string) (*http.Transport, error) {
	transport, err := minio.DefaultTransport(true)
	if err != nil {
		return nil, err
	}
	dial := transport.DialContext
	transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return stallConn{conn}, nil
	}
	if caFile == "" {
		return transport, nil
	}
	pem, err := os.ReadFile(caFile)
	if err != nil {
		return nil, fmt.Errorf("read the S3 CA file: %w", err)
	}
	transport.TLSClientConfig.RootCAs = x509.NewCertPool()
	if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("the S3 CA file %s holds no PEM certificate", caFile)
	}
	return transport, nil
}

// stallConn fails once nothing was read or written for stallTimeout.
type stallConn struct{ net.Conn }

func (c stallConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout)) // Read reports a closed connection
	return c.Conn.Read(p)
}

func (c stallConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout)) // Write reports a closed connection
	return c.Conn.Write(p)
}

func (b *bucket) explain(err error) error {
	switch minio.ToErrorResponse(err).Code {
	case minio.NoSuchKey:
		return fs.ErrNotExist
	case minio.AccessDenied, minio.InvalidAccessKeyID, minio.SignatureDoesNotMatch, "ExpiredToken", "InvalidToken":
		return fmt.Errorf("%w (%s)", err, b.credentials.advice())
	case "PathStyleRequestNotAllowed":
		return fmt.Errorf("%w (set --s3-addressing virtual)", err)
	}
	return err
}

// google reports whether the server is Google Cloud Storage, to which minio-go sends an object in
// one request.
func (b *bucket) google() bool { return s3utils.IsGoogleEndpoint(*b.client.EndpointURL()) }

func (*bucket) prepare() error { return nil }

func (b *bucket) put(ctx context.Context, name string, r io.Reader) error {
	size := int64(-1)
	if small, ok := r.(*bytes.Reader); ok {
		size = small.Size()
	}
	// Buckets with object lock require the MD5. One request of unknown length cannot have it.
	_, err := b.client.PutObject(ctx, b.name, b.prefix+name, r, size, minio.PutObjectOptions{
		PartSize:       partBytes,
		SendContentMd5: size >= 0 || !b.google(),
	})
	return b.explain(err)
}

func (b *bucket) get(ctx context.Context, name string) (io.ReadCloser, error) {
	body, _, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+name, minio.GetObjectOptions{})
	return body, b.explain(err)
}

func (b *bucket) list(ctx context.Context) (map[string]int64, error) {
	sizes := map[string]int64{}
	for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix + namePrefix}) {
		if o.Err != nil {
			return nil, b.explain(o.Err)
		}
		sizes[strings.TrimPrefix(o.Key, b.prefix)] = o.Size
	}
	return sizes, ctx.Err() // a canceled listing ends without an error
}

func (b *bucket) remove(ctx context.Context, name string) error {
	key := b.prefix + name
	info, _ := b.client.StatObject(ctx, b.name, key, minio.StatObjectOptions{}) // RemoveObject reports a failing store
	// Google Cloud Storage reports a missing object, unlike S3.
	err := b.explain(b.client.RemoveObject(ctx, b.name, key, minio.RemoveObjectOptions{}))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if info.VersionID != "" {
		// A lock or a policy may protect the versions on purpose, so retention continues.
		err := b.removeVersions(ctx, key)
		b.versionsKept.Store(&err)
	}
	return nil
}

// removeVersions removes the delete markers last, so that a failure does not bring the object back.
func (b *bucket) removeVersions(ctx context.Context, key string) error {
	var versions, markers []string
	for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: key, WithVersions: true}) {
		switch {
		case o.Err != nil:
			return o.Err
		case o.Key != key:
		case o.IsDeleteMarker:
			markers = append(markers, o.VersionID)
		default:
			versions = append(versions, o.VersionID)
		}
	}
	for _, id := range append(versions, markers...) {
		if err := b.client.RemoveObject(ctx, b.name, key, minio.RemoveObjectOptions{VersionID: id}); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (b *bucket) abort(ctx context.Context, name string) error {
	if b.google() {
		return nil
	}
	return b.explain(b.client.RemoveIncompleteUpload(ctx, b.name, b.prefix+name))
}
