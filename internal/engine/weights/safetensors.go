// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
)

// maxSafetensorsHeader is the format's own limit.
const maxSafetensorsHeader = 100_000_000

var errMalformed = errors.New("the list of tensors is malformed")

func isSafetensors(path string) bool { return filepath.Ext(path) == ".safetensors" }

// safetensorsTensors reads a file's header: its length, and then a JSON object with the tensors.
func safetensorsTensors(file *os.File, size int64) ([]tensor, error) {
	const lengthSize = 8
	var length int64
	if err := binary.Read(file, binary.LittleEndian, &length); err != nil {
		return nil, err
	}
	if length < 0 || length > maxSafetensorsHeader {
		return nil, errMalformed
	}
	var header map[string]json.RawMessage
	if err := json.NewDecoder(io.LimitReader(file, length)).Decode(&header); err != nil {
		return nil, err
	}
	delete(header, "__metadata__")

	data := lengthSize + length
	tensors := make([]tensor, 0, len(header))
	for name, raw := range header {
		var entry struct {
			Type    string   `json:"dtype"`
			Shape   []int64  `json:"shape"`
			Offsets [2]int64 `json:"data_offsets"`
		}
		err := json.Unmarshal(raw, &entry)
		begin, end := entry.Offsets[0], entry.Offsets[1]
		if err != nil || begin < 0 || end < begin || end > size-data {
			return nil, errMalformed
		}
		tensors = append(tensors, tensor{
			name:   name,
			layout: fmt.Sprint(entry.Type, entry.Shape),
			file:   file,
			offset: data + begin,
			size:   end - begin,
		})
	}
	return tensors, nil
}
