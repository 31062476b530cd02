// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/hastate/hastate/internal/base/fsutil"
)

// directory keeps objects as files.
type directory string

func (d directory) path(name string) string { return filepath.Join(string(d), name) }

// file describes the location if it is a single file, and is nil otherwise.
func (d directory) file() fs.FileInfo {
	if info, err := os.Stat(string(d)); err == nil && info.Mode().IsRegular() {
		return info
	}
	return nil
}

func (d directory) prepare() error {
	if point, mounted := MountOf(string(d)); !mounted { // backups would silently stay on this host
		return fmt.Errorf("%s is in /etc/fstab, but is not mounted", point)
	}
	return os.MkdirAll(string(d), 0o700)
}

// syncEvery limits the unwritten data of a backup, so that the final sync does not stall a Raft log
// on the same disk.
const syncEvery = 8 << 20

func (d directory) put(_ context.Context, name string, r io.Reader) error {
	return fsutil.Replace(d.path(name), func(w io.Writer) error {
		if f, ok := w.(*os.File); ok {
			d.shareFile(f)
		}
		for {
			if n, err := io.Copy(w, io.LimitReader(r, syncEvery)); err != nil || n < syncEvery {
				return err
			}
			if f, ok := w.(*os.File); ok {
				if err := f.Sync(); err != nil {
					return err
				}
			}
		}
	})
}

func (d directory) get(_ context.Context, name string) (io.ReadCloser, error) {
	if d.file() != nil {
		return os.Open(string(d))
	}
	return os.Open(d.path(name))
}

func (d directory) list(context.Context) (map[string]int64, error) {
	entries, err := os.ReadDir(string(d))
	sizes := map[string]int64{}
	for _, e := range entries {
		info, err := os.Stat(d.path(e.Name()))
		switch {
		case err == nil && info.Mode().IsRegular():
			sizes[e.Name()] = info.Size()
		case err != nil && !errors.Is(err, fs.ErrNotExist) && namePattern.MatchString(e.Name()):
			return nil, err
		}
	}
	return sizes, err
}

func (d directory) remove(_ context.Context, name string) error {
	if err := os.Remove(d.path(name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// abort removes the temporary files of fsutil.Replace, for the object and its manifest.
func (d directory) abort(ctx context.Context, name string) error {
	entries, err := os.ReadDir(string(d))
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "."+name) {
			err = errors.Join(err, d.remove(ctx, e.Name()))
		}
	}
	return err
}
