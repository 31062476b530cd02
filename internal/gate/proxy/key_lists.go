// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"encoding/binary"
	"io"
	"net/http"

	"github.com/tidwall/gjson"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/hastate/hastate/internal/gate/jsonscan"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// repositoryIndex lists the models of an Open Inference Protocol server, as a bare array.
const repositoryIndex = "/v2/repository/index"

// grpcIndex is that list in gRPC.
const grpcIndex = "/inference.GRPCInferenceService/RepositoryIndex"

// hidesModels reports whether a request asks for a list of which its key may see only a part.
func (call *request) hidesModels() bool {
	path := call.Info.CleanPath
	_, isList := listFormats[path]
	return call.key.policy.Restricts() &&
		(isList || path == ollamaLoaded || path == repositoryIndex || path == grpcIndex)
}

// hideInResponse applies hideModels to a server's response.
func (g *Gate) hideInResponse(call *request, res *http.Response) error {
	if !call.hidesModels() || res.StatusCode != http.StatusOK {
		return nil
	}
	list, err := io.ReadAll(io.LimitReader(res.Body, DefaultLimits.KeptBody))
	_ = res.Body.Close()
	switch {
	case err != nil:
	case call.Info.CleanPath == grpcIndex:
		list, err = g.hideInIndex(call, res.Header.Get("Grpc-Encoding"), list)
	default:
		list = g.hideModels(call, call.Group, list)
	}
	if err != nil {
		return &protocol.Failure{Status: http.StatusBadGateway, Started: true, Reason: err.Error()}
	}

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

	list = jsonscan.WithoutEntries(list, openAIList.arrayField, hidden)
	return jsonscan.WithoutEntries(list, ollamaList.arrayField, hidden)
}

// hideInIndex is hideModels for the response to grpcIndex. Its one message has an entry in each field
// 1, whose own field 1 is the name.
func (g *Gate) hideInIndex(call *request, encoding string, response []byte) ([]byte, error) {
	if len(response) < grpcHeaderBytes {
		return response, nil // the call has failed
	}
	message := response[grpcHeaderBytes:]
	if compressed := response[0] != 0; compressed {
		plain, err := decompressMessage(encoding, bytes.NewReader(message))
		if err != nil {
			return nil, err
		}
		message, err = io.ReadAll(io.LimitReader(plain, DefaultLimits.KeptBody))
		if err != nil {
			return nil, err
		}
	}

	kept := make([]byte, grpcHeaderBytes)
	for len(message) > 0 {
		_, _, length := protowire.ConsumeField(message)
		if length < 0 {
			return nil, protowire.ParseError(length)
		}
		field := message[:length]
		if g.keyMayRun(call.key.policy, call.Group, string(firstField(firstField(field)))) {
			kept = append(kept, field...)
		}
		message = message[length:]
	}
	binary.BigEndian.PutUint32(kept[1:], uint32(len(kept)-grpcHeaderBytes)) //nolint:gosec // it is below KeptBody
	return kept, nil
}
