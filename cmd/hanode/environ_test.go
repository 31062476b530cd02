// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"slices"
	"strings"
	"testing"
)

// A variable that sets nothing is named before anything else is said, and stops nobody.
func TestUnknownVariables(t *testing.T) {
	flags := newRunCommand().Flags()
	for name, meant := range map[string]string{
		"HANODE_NODEID":                "HANODE_NODE_ID",
		"HANODE_ID":                    "HANODE_NODE_ID",
		"HANODE_LOGLEVEL":              "HANODE_LOG_LEVEL",
		"HANODE_BOOTSTRAP":             "HANODE_BOOTSTRAP_EXPECT",
		"HANODE_INSTANCE_GROUP":        "HANODE_GROUP",
		"HANODE_API_KEY_FILE":          "HANODE_INSTANCE_API_KEY_FILE",
		"HANODE_GATE_LIMITS_HOLD_TIME": "HANODE_GATE_HOLD_TIME",
		"HANODE_FOO":                   "",
		"HANODE_":                      "",
		"HANODE_PORT":                  "",
		"HANODE_CHAOS_RATE":            "",
	} {
		want := "warning: " + name + " is not known and has no effect"
		if meant != "" {
			want += ": did you mean " + meant + "?"
		}
		if name == "HANODE_CHAOS_RATE" && buildNote != "" {
			continue // this build knows it
		}
		if got := unknownVariables([]string{name + "=7001"}, flags); !slices.Equal(got, []string{want}) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
	fine := []string{
		"PATH=/bin",
		"HANODES=3",
		"HANODE_NODE_ID=n1",
		"HANODE_CONFIG=",
		"HANODE_ZONE=a=b",
		// What Kubernetes sets for the services hanode and hanode-n1.
		"HANODE_SERVICE_HOST=10.0.0.1",
		"HANODE_SERVICE_PORT=7001",
		"HANODE_SERVICE_PORT_GRPC=7001",
		"HANODE_PORT=tcp://10.0.0.1:7001",
		"HANODE_PORT_7001_TCP=tcp://10.0.0.1:7001",
		"HANODE_PORT_7001_TCP_ADDR=10.0.0.1",
		"HANODE_N1_SERVICE_HOST=10.0.0.2",
		"HANODE_N1_PORT_7001_TCP_PROTO=tcp",
	}
	if got := unknownVariables(fine, flags); len(got) > 0 {
		t.Errorf("got %q", got)
	}
	t.Setenv("HANODE_NODEID", "n1")
	_, _, stderr := hanode("run")
	first, rest, _ := strings.Cut(stderr, "\n")
	if !strings.HasPrefix(first, "hanode: warning: HANODE_NODEID is") || !strings.Contains(rest, "node id is missing") {
		t.Errorf("%s", stderr)
	}
}
