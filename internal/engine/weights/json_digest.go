// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"bytes"
	"encoding/binary"
	"encoding/json/jsontext"
	"io"
	"os"
	"regexp"
	"strconv"

	"github.com/cespare/xxhash/v2"
)

// maxSettings is the size of the largest file that is held in memory. Only a vocabulary is larger.
const maxSettings = 4 << 20

var (
	// incidentalKeys record where and by what a file was saved, or have a part of their own.
	incidentalKeys = map[string]bool{
		"transformers_version": true, "_diffusers_version": true, "peft_version": true, "__version__": true,
		"_name_or_path": true, "name_or_path": true, "base_model_name_or_path": true, "_commit_hash": true,
		"_from_model_config": true, "use_cache": true, "is_local": true, "local_files_only": true,
		"tokenizer_file": true, "vocab_file": true, "merges_file": true, "special_tokens_map_file": true,
		"chat_template": true,
		// PEFT saves this set in a random order, and the adapter's tensors have the same names.
		"target_modules": true,
	}
	// pythonNumber matches the values that Python writes although JSON has none for them.
	pythonNumber = regexp.MustCompile(`([:,\[]\s*)(-?Infinity|NaN)(\s*[,\]}])`)
)

// jsonDigest returns a hash of what a JSON file says. It does not depend on the layout, on the order of
// keys, on nulls, or on incidentalKeys.
func jsonDigest(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer func() { _ = file.Close() }()
	start, err := io.ReadAll(io.LimitReader(file, maxSettings))
	if err != nil {
		return "", err
	}
	if len(start) < maxSettings && !jsontext.Value(start).IsValid() {
		start = pythonNumber.ReplaceAll(start, []byte(`$1"$2"$3`))
	}

	in := io.MultiReader(bytes.NewReader(start), file)
	sum, err := hashValue(jsontext.NewDecoder(in, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true)))
	return strconv.FormatUint(sum, 16), err
}

// hashValue reads the next value. The hash of null is 0.
func hashValue(in *jsontext.Decoder) (uint64, error) {
	token, err := in.ReadToken()
	if err != nil {
		return 0, err
	}
	switch token.Kind() {
	case '{':
		return hashObject(in)
	case '[':
		return hashArray(in)
	case 'n':
		return 0, nil
	case '0':
		number, _ := strconv.ParseFloat(token.String(), 64) // one that is too large gives infinity
		return xxhash.Sum64String(strconv.FormatFloat(number, 'g', -1, 64)), nil
	}
	return xxhash.Sum64String(token.String()), nil
}

func hashArray(in *jsontext.Decoder) (uint64, error) {
	sum := uint64('[')
	for in.PeekKind() != ']' {
		item, err := hashValue(in)
		if err != nil {
			return 0, err
		}
		sum = hashPair(sum, item)
	}
	_, err := in.ReadToken()
	return sum, err
}

// hashObject adds up the hashes of the members, so that their order does not matter.
func hashObject(in *jsontext.Decoder) (uint64, error) {
	sum := uint64('{')
	for in.PeekKind() != '}' {
		token, err := in.ReadToken()
		if err != nil {
			return 0, err
		}
		key := token.String()
		if key == "torch_dtype" { // its name in older releases of Transformers
			key = "dtype"
		}
		value, err := hashValue(in)
		if err != nil {
			return 0, err
		}
		if value != 0 && !incidentalKeys[key] {
			sum += hashPair(xxhash.Sum64String(key), value)
		}
	}
	_, err := in.ReadToken()
	return sum, err
}

func hashPair(first, second uint64) uint64 {
	var both [16]byte
	binary.LittleEndian.PutUint64(both[:8], first)
	binary.LittleEndian.PutUint64(both[8:], second)
	return xxhash.Sum64(both[:])
}
