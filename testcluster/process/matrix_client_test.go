// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"testing"
)

// matrixCase is a kind of request in testcluster/clients/matrix.js.
type matrixCase struct {
	Name string
	// Output is what the fault interrupts: reasoning, text, tool call or JSON. It is empty if the
	// request is not streamed or has no output yet.
	Output string
}

// The results of a request. One without a result is still waiting.
const (
	resultExact = "exact"
	resultError = "error"
)

// cell is what the client saw of one request.
type cell struct {
	result, detail string
	// live is true if the interrupted output reached the client before the fault.
	live bool
}

// matrixClient is a running matrix.js.
type matrixClient struct {
	cases []matrixCase
	input *json.Encoder

	// mu guards cells, which is by tag.
	mu    sync.Mutex
	cells map[string]cell
}

func startMatrixClient(t *testing.T, url, key, ca string) *matrixClient {
	cmd := exec.CommandContext(t.Context(), *nodejsPath, "../clients/matrix.js", url)
	cmd.Env, cmd.Stderr = append(cmd.Environ(), "MODEL_NAME="+realModel, "GATE_API_KEY="+key,
		"NODE_EXTRA_CA_CERTS="+ca), os.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var reader sync.WaitGroup
	t.Cleanup(func() {
		reader.Wait()
		_ = cmd.Wait() // the end of the test has killed it
	})
	c, lines := &matrixClient{input: json.NewEncoder(stdin), cells: map[string]cell{}}, bufio.NewScanner(stdout)
	if !lines.Scan() || json.Unmarshal(lines.Bytes(), &c.cases) != nil || len(c.cases) == 0 {
		t.Fatalf("matrix.js printed %q instead of its cases", lines.Text())
	}
	reader.Go(func() {
		for lines.Scan() {
			var report struct{ Tag, State, Detail string }
			if err := json.Unmarshal(lines.Bytes(), &report); err != nil {
				t.Errorf("matrix.js printed %q", lines.Text())
			}
			c.mu.Lock()
			if report.State == "live" {
				c.cells[report.Tag] = cell{live: true}
			} else {
				c.cells[report.Tag] = cell{result: report.State, detail: report.Detail}
			}
			c.mu.Unlock()
		}
	})
	return c
}

// send starts a request, and returns the tag by which the server reports it.
func (c *matrixClient) send(t *testing.T, name string) string {
	c.mu.Lock()
	tag := fmt.Sprintf("r%05d", len(c.cells))
	c.cells[tag] = cell{}
	c.mu.Unlock()
	if err := c.input.Encode(object{"tag": tag, "name": name}); err != nil {
		t.Fatal(err)
	}
	return tag
}

func (c *matrixClient) cell(tag string) cell {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cells[tag]
}
