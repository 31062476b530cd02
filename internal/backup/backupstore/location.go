// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"strings"
)

// remotePath matches the forms of NFS, scp and SMB. Each is also a valid relative path, under which
// backups would silently stay on this host.
var remotePath = regexp.MustCompile(`^([^/]+:/|[^/]+@[^/]+:|\\\\)`)

// IsS3 reports whether a location is a bucket, not a path.
func IsS3(location string) bool { return strings.HasPrefix(location, "s3://") }

// parseLocation returns a location as a path or an s3:// URL. Its errors quote no URL, which may
// hold a password.
func parseLocation(text string) (string, error) {
	switch {
	case text == "":
		return "", errors.New("the backup location is empty")
	case IsS3(text):
	case strings.HasPrefix(text, "file:/"):
		u, err := url.Parse(text)
		if err != nil || u.Host != "" && u.Host != "localhost" || u.Path == "" || strings.ContainsAny(text, "?#") {
			return "", errors.New("a file URL must be file:///ABSOLUTE/PATH, without a host or query")
		}
		return u.Path, nil
	case strings.HasPrefix(text, "gs://"):
		return "", errors.New("for Google Cloud Storage, " +
			"use s3://BUCKET/PREFIX with --s3-endpoint https://storage.googleapis.com and an HMAC key")
	case strings.Contains(text, "://"), strings.HasPrefix(strings.ToLower(text), "s3:"):
		return "", errors.New("the backup location must be a path or s3://BUCKET/PREFIX")
	case remotePath.MatchString(text):
		return "", errors.New("the backup location is a path on another host: " +
			"mount it and give the mount point, or start a local path with ./")
	case strings.HasPrefix(text, "~/"):
		return "", fmt.Errorf("the backup location %q starts with ~, which only a shell expands: give the full path",
			text)
	}
	return text, nil
}

// splitName separates the name of a scheduled backup from the end of a location, if it has one.
func splitName(location string) (store, name string) {
	if dir, name := path.Split(location); namePattern.MatchString(name) {
		return cmp.Or(dir, "."), name
	}
	return location, ""
}

// Single reports whether the location names one backup or archive.
func (s *Store) Single() bool {
	d, local := s.objects.(directory)
	return s.only != "" || local && d.file() != nil
}

// Whole returns the store that a named scheduled backup is in, and otherwise s.
func (s *Store) Whole() *Store {
	whole := *s
	whole.location, _ = splitName(s.location)
	whole.only = ""
	return &whole
}
