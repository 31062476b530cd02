// SPDX-License-Identifier: Apache-2.0

package kinds

import "testing"

func TestRowsAreComplete(t *testing.T) {
	for _, k := range All() {
		if !k.Generic && k.Init.ProbePath == "" {
			t.Errorf("%s: an inference server needs Init.ProbePath", k.Name)
		}
		if (len(k.Capacity.Paths) == 0) != (k.Capacity.Read == nil) {
			t.Errorf("%s: Capacity needs both Paths and Read", k.Name)
		}
		for _, owner := range k.Owners {
			if got := ByOwner(owner); got != k.Name {
				t.Errorf("%s: owner %q belongs to %s", k.Name, owner, got)
			}
		}
	}
}

func TestTarget(t *testing.T) {
	for _, c := range []struct{ kind, text, want string }{
		{"vllm", "http://h:8000/v1", "http://h:8000"},
		{"openai", "https://h/proxy/v1/", "https://h/proxy"},
		{"", "http://h:8000/v1", "http://h:8000"},
		{"vllm", "http://v1", "http://v1"},
		{"triton", "http://h/v1", "http://h/v1"},
		{"http", "http://h/v1/", "http://h/v1/"},
		{"tcp", "h:8000/", "h:8000"},
	} {
		if got := Target(c.kind, c.text); got != c.want {
			t.Errorf("Target(%q, %q) = %q, want %q", c.kind, c.text, got, c.want)
		}
	}
}

func TestGRPCAddress(t *testing.T) {
	for _, c := range []struct {
		kind, address string
		command       []string
		want          string
	}{
		{"triton", "127.0.0.1:8000", nil, "127.0.0.1:8001"},
		{"triton", "[::1]:9000", []string{"tritonserver", "--grpc-port=9001"}, "[::1]:9001"},
		{"triton", "h:8000", []string{"sh", "-c", "tritonserver --grpc-port 9001"}, "h:9001"},
		{"triton", "h:8000", []string{"sh", "-c", "tritonserver --grpc-port $PORT"}, ""},
		{"triton", "h:8001", nil, ""},
		{"mlserver", "h:8080", []string{"mlserver", "start"}, "h:8081"},
		{"vllm", "h:8000", nil, ""},
	} {
		if got := Of(c.kind).GRPC.Address(c.address, c.command); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
