// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// tellGroupAtEnd responds with its group, if it gets the whole request.
func tellGroupAtEnd(_, group string, w http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(io.Discard, r.Body); err == nil {
		fmt.Fprint(w, group)
	}
}

func TestKeys_AdaptersInEveryPlace(t *testing.T) {
	large := strings.Repeat("x", 2*int(fleetSettings().Limits.KeptBody))
	limited := []string{"Authorization", "Bearer chat"}
	inForm := append([]string{"Authorization", "Bearer chat"}, asForm...)
	encoded := []string{"Authorization", "Bearer chat", "Content-Type", "application/x-www-form-urlencoded"}

	eachEntry(t, tellGroupAtEnd, func(f *fleet) {
		for _, path := range []string{
			"/v2/models/chat/generate", "/v2/models/chat/generate_stream", "/v2/models/chat/versions/1/infer",
			"/m/chat/v2/models/resnet/infer", "/predictions/chat", "/v1/videos",
		} {
			request := "POST " + path
			for name, want := range map[string]string{"fraud": "403", "sql": "200 chat"} {
				if name == "fraud" && strings.HasPrefix(path, "/m/") {
					want = "404"
				}
				for _, input := range []string{"x", large} {
					body := `{"model":"chat","x":"` + input + `","parameters":{"lora_name":"` + name + `"}}`
					f.expect(request, body, want, limited...)
					f.expect(request, formWith("model", "chat", "file", input, "lora_path", name), want, inForm...)
				}
				f.expect(request+"?lora_path="+name, `{"model":"chat"}`, want, limited...)
				f.expect(request, "model=chat&LoRA%5fpath="+name, want, encoded...)
				f.expect(request, `{"model":"chat","x":"&adapter_id=`+name+`&"}`, want, encoded...)
			}
		}
		f.expect("POST /predictions/chat", "a=1"+strings.Repeat("&a", 20_000)+"&lora_path=fraud", "403", encoded...)
		f.expect("POST /predictions/chat", gzipText(`{"lora_name":"fraud"}`), "403",
			"Authorization", "Bearer chat", "Content-Encoding", "gzip")
		f.expect("POST /predictions/chat", "{\x00}\x00", "400", limited...)
		f.expect("POST /predictions/chat", `{"lora_name":"fraud"}`, "200 chat")
	})
}

func TestKeys_TensorsNeedNoSpool(t *testing.T) {
	size := 2 * int(fleetSettings().Limits.KeptBody)
	eachEntry(t, tellGroupAtEnd, func(f *fleet) {
		f.setFreeDisk(0)
		for _, body := range []string{
			`{"inputs":[` + strings.Repeat("1,", size) + `1]}`,
			`{"inputs":[]}` + strings.Repeat("\x00{\":\xff", size),
			strings.Repeat("\x00", size),
			"\x00" + strings.Repeat("\xff", size),
		} {
			f.expect("POST /v2/models/chat/infer", body, "200 chat",
				"Authorization", "Bearer chat", "Content-Type", "application/octet-stream")
		}
	})
}
