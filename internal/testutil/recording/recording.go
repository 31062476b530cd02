// SPDX-License-Identifier: Apache-2.0

// Package recording has the responses of real vLLM and SGLang servers, undisturbed and in each
// fault. `make test-vllm RECORD=1` and `make test-sglang RECORD=1` write them.
package recording

import (
	"bytes"
	"compress/gzip"
	"embed"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// Undisturbed is the name of the scene without a fault.
const Undisturbed = "none"

// Server is what one server was seen to do.
type Server struct {
	Version string
	// Scenes are by fault.
	Scenes map[string]Scene
}

// Scene is one fault that interrupts all kinds of request.
type Scene struct {
	// Requests are by case name, such as "chat: in text". testcluster/clients/cases.js defines
	// them.
	Requests map[string]Exchange
	// Before and After are the responses to status requests, by path. Before is from just before
	// the fault, and After from when the requests have ended.
	Before, After map[string]Exchange
}

// Exchange is a request and its response.
type Exchange struct {
	Path    string
	Request string `json:",omitempty"`
	// Status is 0 if no response began.
	Status      int
	ContentType string
	Body        string
	// Broken is true if the connection failed before the end of the response.
	Broken bool `json:",omitempty"`
}

//go:embed testdata
var files embed.FS

// Load returns the recording of "vllm" or "sglang".
func Load(t testing.TB, server string) Server {
	t.Helper()
	packed, err := files.ReadFile("testdata/" + server + ".json.gz")
	if err != nil {
		t.Fatal(err)
	}
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		t.Fatal(err)
	}
	var s Server
	if err := json.NewDecoder(r).Decode(&s); err != nil {
		t.Fatal(err)
	}
	return s
}

// Save writes a recording into the checkout at root.
func Save(root, server string, s Server) error {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	if err := errors.Join(json.NewEncoder(w).Encode(s), w.Close()); err != nil {
		return err
	}
	return os.WriteFile(
		filepath.Join(root, "internal/testutil/recording/testdata", server+".json.gz"),
		packed.Bytes(),
		0o600,
	)
}
