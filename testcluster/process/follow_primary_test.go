// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

var grpcurlPath = flag.String("grpcurl", "", "the program grpcurl, for TestClientsFollowPrimary")

// TestClientsFollowPrimary runs the manual's examples while the primary's node freezes.
func TestClientsFollowPrimary(t *testing.T) {
	if *nodejsPath == "" || *grpcurlPath == "" {
		t.Skip("it needs Node.js and grpcurl: use make test-follow")
	}
	dir := memdir.New(t)
	for _, block := range recipeBlock.FindAllStringSubmatch(manualSection(t, "http-api.md", "gRPC"), -1) {
		shareFile(t, dir, block[1], []byte(block[3]))
	}
	path := []string{
		filepath.Dir(hactlPath), filepath.Dir(*nodejsPath), filepath.Dir(*grpcurlPath), os.Getenv("PATH"),
	}
	runScript(t, "exec ../scripted/isolated.sh bash -e testdata/follow_primary.sh", "-eu",
		"DIR="+dir, "ENGINE="+enginePath, "XDG_CONFIG_HOME="+dir, "PATH="+strings.Join(path, ":"))
}
