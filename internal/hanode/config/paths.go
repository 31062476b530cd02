// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"os"
	"path/filepath"

	"github.com/hastate/hastate/internal/base/fsutil"
)

// FindFilesIn resolves relative paths of certificates and keys against dir, the config file's
// directory, so that a host's directory works wherever it is. A file in the working directory takes
// precedence.
func (o *Options) FindFilesIn(dir string) {
	for _, path := range o.filePaths() {
		if _, err := os.Stat(*path); err != nil && !filepath.IsAbs(*path) && fsutil.IsFile(filepath.Join(dir, *path)) {
			*path = filepath.Join(dir, *path)
		}
	}
}

// filePaths returns the settings that name a file to read.
func (o *Options) filePaths() []*string {
	paths := []*string{
		&o.TLS.Cert, &o.TLS.Key, &o.TLS.CA, &o.Gate.TLS.Cert, &o.Gate.TLS.Key, &o.Gate.APIKeysFile,
		&o.Gate.FallbackKeyFile,
		&o.S3.CAFile, &o.S3.CredentialsFile, &o.Restore.IdentityFile,
	}
	for i := range o.Instances {
		paths = append(paths, &o.Instances[i].CA, &o.Instances[i].KeyFile)
	}
	for i := range o.Gate.Routes {
		paths = append(paths, &o.Gate.Routes[i].FallbackKeyFile)
	}
	return paths
}
