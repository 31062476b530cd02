// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"cmp"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

type credentialSource struct {
	name string
	credentials.Provider
}

// credentialChain uses the first source that has credentials. Unlike minio-go's chain, it
// remembers which one that was, or why there was none. minio-go serializes the calls of a Provider.
type credentialChain struct {
	sources []credentialSource
	// required forbids anonymous requests.
	required bool
	current  credentials.Provider
	outcome  atomic.Value // string
}

func newCredentialChain(file string) *credentialChain {
	if file != "" { // the environment, including AWS_PROFILE, may be the model server's
		c := &credentialChain{required: true, sources: []credentialSource{
			{"the [default] profile in " + file, &credentials.FileAWSCredentials{Filename: file, Profile: "default"}},
		}}
		if profile := os.Getenv("AWS_PROFILE"); profile != "" && profile != "default" {
			c.sources = append(c.sources, credentialSource{
				"the [" + profile + "] profile in " + file,
				&credentials.FileAWSCredentials{Filename: file, Profile: profile},
			})
		}
		return c
	}
	c := &credentialChain{sources: []credentialSource{
		{"AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY", &credentials.EnvAWS{}},
		{
			"the [" + cmp.Or(os.Getenv("AWS_PROFILE"), "default") + "] profile in " +
				cmp.Or(os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), "~/.aws/credentials"),
			&credentials.FileAWSCredentials{},
		},
	}}
	// minio-go ignores AWS_EC2_METADATA_DISABLED. Its IAM provider asks the instance metadata
	// service unless one of these is set.
	role := cmp.Or(os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE"), os.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"),
		os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI"))
	if role != "" || !strings.EqualFold(os.Getenv("AWS_EC2_METADATA_DISABLED"), "true") {
		// Its own client, because the S3 server's CA does not apply to the token service.
		c.sources = append(c.sources, credentialSource{
			"the IAM role",
			&credentials.IAM{Client: &http.Client{Timeout: 10 * time.Second}},
		})
	}
	return c
}

// RetrieveWithCredContext implements credentials.Provider.
func (c *credentialChain) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	c.current = nil
	var causes []string
	for _, source := range c.sources {
		value, err := source.RetrieveWithCredContext(cc)
		if err == nil && value.AccessKeyID != "" && value.SecretAccessKey != "" {
			c.current = source.Provider
			c.outcome.Store("check the S3 credentials and their permissions; they are from " + source.name)
			return value, nil
		}
		causes = append(causes, source.name+": "+source.cause(err))
	}
	missing := "no S3 credentials were found: " + strings.Join(causes, "; ")
	if c.required {
		return credentials.Value{}, errors.New(missing)
	}
	c.outcome.Store("the request was anonymous, because " + missing)
	return credentials.Value{SignerType: credentials.SignatureAnonymous}, nil
}

func (s credentialSource) cause(err error) string {
	_, isFile := s.Provider.(*credentials.FileAWSCredentials)
	_, unreadable := errors.AsType[*fs.PathError](err)
	switch {
	case isFile && !unreadable: // a syntax error quotes its line, which may hold the key
		return "missing, malformed, or without aws_access_key_id and aws_secret_access_key (in lowercase)"
	case err == nil:
		return "not both set"
	}
	return err.Error()
}

// Retrieve implements credentials.Provider.
func (c *credentialChain) Retrieve() (credentials.Value, error) {
	return c.RetrieveWithCredContext(nil)
}

// IsExpired implements credentials.Provider. A configured file is read for each request, so its
// keys can be rotated.
func (c *credentialChain) IsExpired() bool {
	return c.required || c.current == nil || c.current.IsExpired()
}

// advice explains a request that the server has denied.
func (c *credentialChain) advice() string {
	text, _ := c.outcome.Load().(string)
	return text
}
