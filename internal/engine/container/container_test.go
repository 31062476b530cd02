// SPDX-License-Identifier: Apache-2.0

package container

import (
	"slices"
	"strings"
	"testing"
)

// In each command, | is where the overrides belong.
func TestParse_PastedCommands(t *testing.T) {
	const overrides = "--detach=false --interactive=false --tty=false --sig-proxy=true --restart=no --label=a=b"
	for _, test := range []struct{ command, client, ports string }{
		{"docker run | img", "docker", ""},
		{
			"docker run --runtime nvidia --gpus all -v /hf:/root/.cache --env HF_TOKEN -p 8000:8000 --ipc=host | " +
				"img --model m",
			"docker",
			"8000:8000",
		},
		{"/usr/bin/docker container run -it --rm | img -t 8 -d -p 1 --rm", "/usr/bin/docker", ""},
		{
			"docker run -d --restart unless-stopped --name run -p127.0.0.1:1:2 --publish=3:4 | img",
			"docker",
			"127.0.0.1:1:2 3:4",
		},
		{"docker run -itdp 1:2 -d=true -e A=$1x --entrypoint /bin/sh --privileged | img -c x", "docker", "1:2"},
		{
			"docker -D -H unix:///run/d --context run --tls run --init | img",
			"docker -D -H unix:///run/d --context run --tls",
			"",
		},
		{
			"env A=1 B=/x/docker podman --root /r run --replace --device nvidia.com/gpu=all -p=1:2 | img",
			"env A=1 B=/x/docker podman --root /r",
			"1:2",
		},
	} {
		r, err := Parse(strings.Fields(strings.Replace(test.command, "|", "", 1)))
		if err != nil || r == nil {
			t.Errorf("%s: %v, %v", test.command, r, err)
			continue
		}
		got := []string{
			strings.Join(r.Command("a=b"), " "),
			strings.Join(r.client, " "),
			strings.Join(r.Values("-p", "--publish"), " "),
			r.Image,
		}
		want := []string{strings.Replace(test.command, "|", overrides, 1), test.client, test.ports, "img"}
		if !slices.Equal(got, want) {
			t.Errorf("got  %q\nwant %q", got, want)
		}
	}
}

func TestParse_OtherCommands(t *testing.T) {
	for command, want := range map[string]string{
		"":                                    "",
		"vllm serve docker":                   "",
		"docker-entrypoint.sh run":            "",
		"sudo vllm serve":                     "",
		"systemd-run --scope vllm":            "",
		"systemd-run --wait vllm":             "systemd-run does not run",
		"/usr/bin/ssh host docker run img":    "ssh does not run",
		"sudo -E docker run img":              "",
		"env A=b docker compose up":           "",
		"docker compose up":                   "'docker run OPTIONS",
		"podman start -a vllm":                "'podman run OPTIONS",
		"docker":                              "'docker run OPTIONS",
		"docker run --rm -p":                  "no image",
		"docker run --cidfile /c img":         "remove --cidfile",
		`docker run --rm \ -p 1:2 img`:        "line continuation",
		"docker run -v ~/.cache:/c img":       `"~/.cache:/c"`,
		"docker run -v $(pwd)/m:/m img":       "not expanded",
		"docker run --env=TOKEN=${TOKEN} img": "not expanded",
	} {
		r, err := Parse(strings.Fields(command))
		if r != nil || (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, %v; want %q", command, r, err, want)
		}
	}
}

func TestCacheWarning(t *testing.T) {
	for options, warns := range map[string]bool{
		"--rm":                                    true,
		"-v /hf:/root/.cache/huggingface":         true,
		"-v /root/.cache":                         true,
		"--mount type=tmpfs,dst=/root":            true,
		"-v a:/root/.cache -e ROOT=/c":            true,
		"-v cache:/root/.cache:z":                 false,
		"--mount src=a,target=/root/.cache/vllm/": false,
		"-v /c:/c -e ROOT=/c/vllm":                false,
	} {
		r, _ := Parse(strings.Fields("docker run " + options + " image"))
		if got := r.CacheWarning("/root/.cache/vllm", "ROOT", ""); (got != "") != warns {
			t.Errorf("%s: %q", options, got)
		}
	}
}
