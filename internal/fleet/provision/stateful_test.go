// SPDX-License-Identifier: Apache-2.0

package provision

import "testing"

func TestStateful_NeedsOnlyItsCommand(t *testing.T) {
	for model, want := range map[string][]string{
		`preset: stateful, command: app`: {
			"kind: grpc", "target: 127.0.0.1:7402", " address: 127.0.0.1:7302", "fence: gate", "!balance",
		},
		`preset: stateful, command: "env A=1 app", version: "m:v1"`: {
			`[env, "HASTATE_MODEL={name}:{version}", A=1, app]`,
		},
		`preset: stateful, command: "docker run image"`: {"--network, host, image", "!-p"},
	} {
		expect(t, generated(t, model), want...)
	}
}
