// SPDX-License-Identifier: Apache-2.0

package evidence

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"math"
	"strings"

	"github.com/tidwall/gjson"
)

// vectorPaths are where the APIs have their first vector: OpenAI's, Ollama's two, llama.cpp's and TEI's.
var vectorPaths = []string{"data.0.embedding", "embeddings.0", "embedding", "0.embedding", "0"}

// HasVoidVector reports whether the first vector in a response has only zeros, nulls or NaN. The
// beginning of the document is enough.
func HasVoidVector(document []byte) bool {
	document = bytes.ReplaceAll(document, []byte("NaN,"), []byte("null,")) // as Python writes it
	for _, path := range vectorPaths {
		vector := gjson.GetBytes(document, path)
		if first := vector.Get("0"); vector.IsArray() && first.IsArray() { // it has one for each token
			vector = first
		}
		switch {
		case vector.IsArray():
			return hasNoValues(vector)
		case vector.Type == gjson.String:
			return encodesNoValues(vector.Str)
		}
	}
	return false
}

func hasNoValues(vector gjson.Result) bool {
	count := 0
	for _, element := range vector.ForEach {
		isNumber := element.Type == gjson.Number
		if element.Type != gjson.Null && (!isNumber || isValue(element.Num)) {
			return false
		}
		count++
	}
	return count > 0
}

// encodesNoValues is hasNoValues for 32-bit numbers in base64, which OpenAI's SDKs ask for.
func encodesNoValues(text string) bool {
	const size = 4
	numbers := base64.NewDecoder(base64.StdEncoding, strings.NewReader(text))
	count := 0
	for number := float32(0); binary.Read(numbers, binary.LittleEndian, &number) == nil; count++ {
		if isValue(float64(number)) {
			return false
		}
	}
	return count > 0 && count == base64.RawStdEncoding.DecodedLen(len(strings.TrimRight(text, "=")))/size
}

func isValue(number float64) bool {
	return number != 0 && !math.IsNaN(number) && !math.IsInf(number, 0)
}
