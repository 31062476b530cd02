// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/fleet/provision"
)

// Files travel to and from a host as text, because a minimal host has no tar. Each file is one line:
// a colon, its content in base64, a space, and its name. The line archiveEnd follows the last file.
const archiveEnd = "end"

// archive packs files as the input of installScript.
func archive(files provision.Files) []byte {
	var data bytes.Buffer
	for _, name := range slices.Sorted(maps.Keys(files)) {
		fmt.Fprintf(&data, ":%s %s\n", base64.StdEncoding.EncodeToString([]byte(files[name])), name)
	}
	fmt.Fprintln(&data, archiveEnd)
	return data.Bytes()
}

// readInstalledFiles returns the files in an archive, by their names in a host's directory.
func readInstalledFiles(text string) (provision.Files, error) {
	files := provision.Files{}
	if text == "" {
		return files, nil
	}
	for line := range strings.SplitSeq(text, "\n") {
		if line == archiveEnd {
			return files, nil
		}
		encoded, name, _ := strings.Cut(strings.TrimPrefix(line, ":"), " ")
		data, err := base64.StdEncoding.DecodeString(encoded)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		for _, dir := range []string{"/etc/hanode/", "/etc/keepalived/"} {
			if _, relative, found := strings.Cut(name, dir); found {
				name = relative
			}
		}
		files[name] = string(data)
	}
	return nil, errors.New("the list is incomplete")
}
