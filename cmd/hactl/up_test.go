// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"strings"
	"testing"
)

func TestUp_RefusesWhatNeedsRealHosts(t *testing.T) {
	inEmptyDir(t)
	const model = "\nmodels: {chat: {preset: vllm, command: vllm serve /m}}"
	for file, want := range map[string]string{
		"hosts: [127.0.2.1, 192.0.2.1]":      "192.0.2.1 is not a loopback",
		"hosts: [127.0.2.1]\nvip: 192.0.2.9": "remove vip",
	} {
		if err := os.WriteFile("fleet.yaml", []byte(file+model), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := new(app).prepareUp(".", nil)
		if written, _ := os.ReadDir("."); err == nil || !strings.Contains(err.Error(), want) || len(written) != 1 {
			t.Errorf("%q: %v, and the directory has %v", file, err, written)
		}
	}
}
