// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"embed"
	"strings"
)

// The scripts have these values too.
const (
	// stagingDir holds the input of a script that changes a host.
	stagingDir = "/run/hastate-apply"
	// hostLock is held during a change, so that the next run waits for a change that an interrupted
	// run has left running.
	hostLock = "/run/hastate-apply.lock"
	// factsBegin is the first line that inspectScript prints.
	factsBegin = "hastate-facts"
)

//go:embed scripts/*.sh
var scriptFiles embed.FS

// Each file describes its arguments and its input.
var (
	asRootScript      = readScripts("as-root.sh")
	inspectScript     = readScripts("common.sh", "inspect.sh")
	installScript     = readScripts("common.sh", "install.sh")
	checkScript       = readScripts("check.sh")
	weightsSizeScript = readScripts("weights-size.sh")
	packageScript     = readScripts("common.sh", "package-common.sh", "package.sh")
	undoPackageScript = readScripts("common.sh", "package-common.sh", "package-undo.sh")
	tryPackageScript  = readScripts("common.sh", "package-try.sh")
	reloadScript      = readScripts("reload.sh")
	drainScript       = readScripts("drain.sh")
	restartScript     = readScripts("restart.sh")
	removeScript      = readScripts("common.sh", "remove.sh", "set-aside.sh")
	setAsideScript    = readScripts("common.sh", "set-aside.sh")
	resetScript       = readScripts("common.sh", "reset.sh")
	copyReadScript    = readScripts("common.sh", "copy-read.sh")
	copyStoreScript   = readScripts("common.sh", "copy-store.sh")
	copyPruneScript   = readScripts("common.sh", "copy-prune.sh")
	replaceScript     = readScripts("common.sh", "replace.sh")
	leaderScript      = readScripts("leader.sh")
	commandScript     = readScripts("operator-command.sh")
	rebootScript      = readScripts("reboot.sh")
	bundleReadScript  = readScripts("bundle-read.sh")
	bundleWriteScript = readScripts("bundle-write.sh")
)

// readScripts joins embedded files into one script.
func readScripts(names ...string) string {
	var script strings.Builder
	for _, name := range names {
		text, err := scriptFiles.ReadFile("scripts/" + name)
		if err != nil {
			panic(err)
		}
		script.Write(text)
	}
	// A checkout on Windows may have CRLF line endings, which sh does not accept.
	return strings.ReplaceAll(script.String(), "\r\n", "\n")
}
