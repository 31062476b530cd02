// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"math"
	"strconv"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// maxChoices is the OpenAI API's limit for n.
const maxChoices = 128

// Choices returns n, and the request as it applies to each choice, if it asks for several that can
// be resumed separately. Otherwise n is 0. Both requests have the same Body: see ForChoice.
func (r *Request) Choices() (each *Request, n int) {
	if !r.Multiple || r.Dialect != Chat && r.Dialect != Completions {
		return nil, 0
	}
	if each = r.parse(r.Body, true); each.Unsupported != nil {
		return nil, 0
	}
	if n = int(gjson.GetBytes(r.Body, "n").Int()); n < 2 || n > maxChoices {
		return nil, 0
	}
	return each, n
}

// ForChoice narrows a request to one of its choices. As in vLLM and llama.cpp, each has its own
// seed.
func ForChoice(request []byte, index int) []byte {
	body := replace(string(request), "n", "1")
	if seed := gjson.Get(body, "seed"); seed.Type == gjson.Number && seed.Int() != -1 && seed.Int() != math.MaxUint32 {
		body = replace(body, "seed", strconv.FormatInt(seed.Int()+int64(index), 10))
	}
	return []byte(body)
}

// ChoiceIn returns the number of choices in a chunk, and the index of the first.
func ChoiceIn(data string) (count, index int) {
	if !jsonscan.Valid(data) {
		return 0, 0
	}
	choices := gjson.Get(data, "choices")
	return int(choices.Get("#").Int()), int(choices.Get("0.index").Int())
}

// WithChoice returns a chunk with another index for its choice.
func WithChoice(data string, index int) string {
	return replace(data, "choices.0.index", strconv.Itoa(index))
}
