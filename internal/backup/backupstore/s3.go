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
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	// partBytes is the upload buffer; minio-go's default for an unknown length is over 500 MiB. S3 allows 10,000
	// parts, so a compressed backup can have 78 GiB.
	partBytes = 8 << 20
	// stallTimeout ends a request on which no byte has moved.
	stallTimeout = 30 * time.Second
	s3Attempts   = 3
)

// bucket keeps objects under a prefix of an S3 bucket.
type bucket struct {
	client       *minio.Client
	name, prefix string
}

// openBucket does not quote what it refuses: a URL may contain a password.
func openBucket(c Config) (*bucket, error) {
	name, prefix, _ := strings.Cut(strings.TrimPrefix(c.Location, "s3://"), "/")
	if s3utils.CheckValidBucketName(name) != nil || strings.Contains(name, ":") || strings.ContainsAny(prefix, "?@") {
		return nil, errors.New("the backup location must be s3://BUCKET/PREFIX, with a valid bucket name and without a host, credentials or query")
	}
	if prefix = strings.Trim(path.Clean("/"+prefix), "/"); prefix != "" {
		prefix += "/"
	}
	endpoint, err := url.Parse(cmp.Or(c.Endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com"))
	if err != nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || endpoint.Host == "" || endpoint.User != nil ||
		strings.Trim(endpoint.Path, "/") != "" || endpoint.RawQuery != "" {
		return nil, errors.New("the S3 endpoint must be https://HOST[:PORT] or http://HOST[:PORT], without credentials or a path")
	}
	if c.CAFile != "" && endpoint.Scheme != "https" {
		return nil, errors.New("an S3 CA file needs an https endpoint")
	}
	transport, err := newTransport(c.CAFile)
	if err != nil {
		return nil, err
	}
	client, err := minio.New(endpoint.Host, &minio.Options{
		Creds: credentials.NewChainCredentials(providers()), Secure: endpoint.Scheme == "https", Transport: transport,
		Region: cmp.Or(c.Region, os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")), MaxRetries: s3Attempts,
	})
	if err != nil {
		return nil, fmt.Errorf("S3 endpoint: %w", err)
	}
	return &bucket{client: client, name: name, prefix: prefix}, nil
}

// providers lists the sources of credentials, in order.
func providers() []credentials.Provider {
	list := []credentials.Provider{&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}}
	// minio-go ignores AWS_EC2_METADATA_DISABLED. Its IAM provider asks the instance metadata service unless one of these is set.
	role := cmp.Or(os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE"), os.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"), os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI"))
	if role != "" || !strings.EqualFold(os.Getenv("AWS_EC2_METADATA_DISABLED"), "true") {
		// Its own client, because the S3 server's CA does not apply to the token service.
		list = append(list, &credentials.IAM{Client: &http.Client{Timeout: 10 * time.Second}})
	}
	return list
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

func explain(err error) error {
	switch minio.ToErrorResponse(err).Code {
	case minio.NoSuchKey:
		return fs.ErrNotExist
	case minio.AccessDenied, minio.InvalidAccessKeyID, minio.SignatureDoesNotMatch:
		return fmt.Errorf("%w (check the S3 credentials and their permissions)", err)
	}
	return err
}

func (*bucket) prepare() error { return nil }

func (b *bucket) put(ctx context.Context, name string, r io.Reader) error {
	size := int64(-1)
	if small, ok := r.(*bytes.Reader); ok {
		size = small.Size()
	}
	// Buckets with object lock require the MD5.
	_, err := b.client.PutObject(ctx, b.name, b.prefix+name, r, size, minio.PutObjectOptions{PartSize: partBytes, SendContentMd5: true})
	return explain(err)
}

func (b *bucket) get(ctx context.Context, name string) (io.ReadCloser, error) {
	body, _, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+name, minio.GetObjectOptions{})
	return body, explain(err)
}

func (b *bucket) list(ctx context.Context) (map[string]int64, error) {
	sizes := map[string]int64{}
	for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix + namePrefix}) {
		if o.Err != nil {
			return nil, explain(o.Err)
		}
		sizes[strings.TrimPrefix(o.Key, b.prefix)] = o.Size
	}
	return sizes, ctx.Err() // a canceled listing ends without an error
}

func (b *bucket) remove(ctx context.Context, name string) error {
	return explain(b.client.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{}))
}

func (b *bucket) abort(ctx context.Context, name string) error {
	return explain(b.client.RemoveIncompleteUpload(ctx, b.name, b.prefix+name))
}
