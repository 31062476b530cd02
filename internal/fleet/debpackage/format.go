// SPDX-License-Identifier: Apache-2.0

package debpackage

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"time"
)

// A .deb is an ar archive of three members: a version, the control files, and the files to install.
const (
	arMagic       = "!<arch>\n"
	arHeaderBytes = 60
	formatVersion = "2.0\n"
)

// tree has files and directories by their absolute paths.
type tree map[string]entry

type entry struct {
	data  []byte
	isDir bool
	mode  int64
	// group is "" for root.
	group string
}

func encode(control, files tree) []byte {
	deb := appendMember([]byte(arMagic), "debian-binary", []byte(formatVersion))
	deb = appendMember(deb, "control.tar.gz", control.archive())
	return appendMember(deb, "data.tar.gz", files.archive())
}

func appendMember(deb []byte, name string, data []byte) []byte {
	// The fields are the name, the time, the owner, the group, the mode and the size.
	deb = fmt.Appendf(deb, "%-16s%-12d%-6d%-6d%-8o%-10d`\n", name, 0, 0, 0, 0o644, len(data))
	deb = append(deb, data...)
	if len(data)%2 == 1 {
		deb = append(deb, '\n')
	}
	return deb
}

// archive returns a compressed tar archive, with the parent directories that dpkg needs.
func (t tree) archive() []byte {
	all := tree{}
	for name := range t {
		for dir := path.Dir(name); len(dir) > 1; dir = path.Dir(dir) {
			all[dir] = entry{isDir: true, mode: 0o755}
		}
	}
	maps.Copy(all, t)

	// The writers' errors are ignored, because they write to memory.
	var data bytes.Buffer
	compressor, _ := gzip.NewWriterLevel(&data, gzip.BestSpeed)
	writer := tar.NewWriter(compressor)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		item := all[name]
		header := &tar.Header{
			Name:    "." + name,
			Mode:    item.mode,
			Size:    int64(len(item.data)),
			Uname:   "root",
			Gname:   cmp.Or(item.group, "root"),
			ModTime: time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC),
			Format:  tar.FormatGNU,
		}
		if item.isDir {
			header.Name += "/"
		}
		_ = writer.WriteHeader(header)
		_, _ = writer.Write(item.data)
	}
	_ = writer.Close()
	_ = compressor.Close()
	return data.Bytes()
}

// Field returns a field of a .deb whose control files are compressed with gzip, as those of hastate
// are. For anything else, it returns "".
func Field(deb []byte, name string) string {
	const controlOffset = len(arMagic) + arHeaderBytes + len(formatVersion) + arHeaderBytes
	reader, err := gzip.NewReader(bytes.NewReader(deb[min(len(deb), controlOffset):]))
	if err != nil {
		return ""
	}
	control, _ := io.ReadAll(io.LimitReader(reader, 1<<20)) // it fails at the next member
	_, rest, _ := bytes.Cut(control, []byte("\n"+name+": "))
	value, _, _ := bytes.Cut(rest, []byte("\n"))
	return string(value)
}
