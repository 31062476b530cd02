// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/jsonscan"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// repositoryIndex lists the models of an Open Inference Protocol server, as a bare array.
const repositoryIndex = "/v2/repository/index"

// hidesModels reports whether a request asks for a list of which its key may see only a part.
func (call *request) hidesModels() bool {
	path := call.Info.CleanPath
	_, isList := listFormats[path]
	return call.key.policy.Restricts() && (isList || path == ollamaLoaded || path == repositoryIndex)
}

// hideInResponse applies hideModels to a server's response.
func (g *Gate) hideInResponse(call *request, res *http.Response) error {
	if !call.hidesModels() || res.StatusCode != http.StatusOK {
		return nil
	}
	list, err := io.ReadAll(io.LimitReader(res.Body, DefaultLimits.KeptBody))
	_ = res.Body.Close()
	if err != nil {
		return &protocol.Failure{Status: http.StatusBadGateway, Started: true, Reason: err.Error()}
	}

	list = g.hideModels(call, call.Group, list)
	res.Body = io.NopCloser(bytes.NewReader(list))
	res.ContentLength = -1
	res.Header.Del("Content-Length")
	return nil
}

// hideModels returns a group's list without the entries that the request's key may not use. It
// knows the lists of all APIs, because llama.cpp puts two of them in one response.
func (g *Gate) hideModels(call *request, group string, list []byte) []byte {
	if !jsonscan.ValidBytes(list) {
		return list
	}
	hidden := func(entry gjson.Result) bool {
		return !g.keyMayRun(call.key.policy, group, openAIList.nameOf(entry)) ||
			!g.keyMayRun(call.key.policy, group, ollamaList.nameOf(entry))
	}

	if whole := gjson.ParseBytes(list); whole.IsArray() {
		return []byte(withoutEntries(whole, hidden))
	}
	for _, format := range []listFormat{openAIList, ollamaList} {
		if array := gjson.GetBytes(list, format.arrayField); array.IsArray() {
			end := array.Index + len(array.Raw)
			list = slices.Concat(list[:array.Index], []byte(withoutEntries(array, hidden)), list[end:])
		}
	}
	return list
}

// withoutEntries returns a JSON array without its hidden entries.
func withoutEntries(array gjson.Result, hidden func(gjson.Result) bool) string {
	var kept []string
	for _, entry := range array.Array() {
		if !hidden(entry) {
			kept = append(kept, entry.Raw)
		}
	}
	return "[" + strings.Join(kept, ",") + "]"
}
