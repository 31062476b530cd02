// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bytes"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// stream sends gRPC messages with a key, and returns the status and the messages of the response.
func (f *fleet) stream(method, key string, messages []byte, headers ...string) (status string, response []byte) {
	f.t.Helper()
	headers = append([]string{"Content-Type", "application/grpc", "Authorization", "Bearer " + key}, headers...)
	req, err := http.NewRequestWithContext(
		f.t.Context(),
		"POST",
		"http://"+f.entry.Address+method,
		bytes.NewReader(messages),
	)
	if err != nil {
		f.t.Fatal(err)
	}
	req.ContentLength = -1
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	res, err := gatetest.H2CClient(f.t).Do(req)
	if err != nil {
		f.t.Fatal(err)
	}
	defer res.Body.Close()
	response, err = io.ReadAll(res.Body)
	if err != nil {
		f.t.Fatal(err)
	}
	return res.Header.Get("Grpc-Status") + res.Trailer.Get("Grpc-Status"), response
}

func TestGRPC_LostStreamEndsWithUnavailableAfterAWholeMessage(t *testing.T) {
	whole := slices.Concat(framed(0, []byte("first")), framed(0, make([]byte, 5<<20)), framed(0, nil))
	for _, sent := range []int{0, 3, 7} {
		server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "application/grpc")
			_, _ = w.Write(slices.Concat(whole, framed(0, []byte("second"))[:sent]))
			w.(http.Flusher).Flush()
			wait.Elapse(time.Second)
			panic(http.ErrAbortHandler)
		}
		eachEntry(t, server, func(f *fleet) {
			status, response := f.stream("/team.Churn/Train", "all", framed(0, nil))
			if status != "14" || !bytes.Equal(response, whole) {
				f.t.Errorf(
					"after %d more bytes: status %q, and %d of %d bytes",
					sent,
					status,
					len(response),
					len(whole),
				)
			}
		})
	}
}

func TestKeys_EachGRPCMessageNamesOnlyTheKeysModels(t *testing.T) {
	// The server fails the test if it gets a whole message with the forbidden name.
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err == nil && len(body) > 0 {
			w.Header().Set("Content-Type", "application/grpc")
			w.Header().Set("Grpc-Status", "0")
		}
		if bytes.HasSuffix(body, []byte("the end")) {
			t.Error("the server got the whole message")
		}
	}
	large := strings.Repeat("x", 100_000)
	own := framed(0, messageNaming("chat", large))
	forbidden := messageNaming("fraud", "the end")
	varint := protowire.AppendVarint(protowire.AppendTag(nil, 3, protowire.VarintType), 300)

	eachEntry(t, server, func(f *fleet) {
		for name, c := range map[string]struct {
			messages []byte
			want     string
		}{
			"its own":         {slices.Concat(own, own, framed(1, []byte(gzipText(string(varint))))), "0"},
			"a later message": {slices.Concat(own, framed(0, forbidden)), "7"},
			"a second name":   {framed(0, slices.Concat(messageNaming("chat", large), varint, forbidden)), "7"},
			"compressed":      {slices.Concat(own, framed(1, []byte(gzipText(string(forbidden))))), "7"},
		} {
			for _, method := range []string{"ModelInfer", "ModelStreamInfer"} {
				if got, _ := f.stream(oipService+method, "chat", c.messages, "Grpc-Encoding", "gzip"); got != c.want {
					f.t.Errorf("%s, %s: got status %q, want %q", method, name, got, c.want)
				}
			}
		}
	})
}
