// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"bytes"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/status/revision"
)

const inspectTimeout = 3 * time.Minute

// host is a machine, and what the inspection has found there.
type host struct {
	provision.Host
	shell
	// inspectErr is why the host could not be inspected. Once the inspection of all hosts has
	// passed, it can only mean that ssh did not reach the host.
	inspectErr error
	// facts are the values that inspectScript printed, by name.
	facts map[string]string
	// installed has the files on the host. It is nil before the first install.
	installed provision.Files
	// hasParts is set if the host has a part of any sealed copy.
	hasParts bool
	// wanted has the host's files in the directory. It is nil if the host has left the fleet file.
	wanted provision.Files
	// leftover is the ID of a node on the host that is of no use, and must be set aside, or "".
	leftover string
	// pkg is the package that fits the host, or nil.
	pkg *Package
	// pkgVersion is the version of the hanode in pkg, if the host has tried that.
	pkgVersion string
	// clockOffset is the least by which the host's clock is ahead, or behind if it is negative.
	clockOffset time.Duration
	// failedChecks are the questions for checkScript that have failed on the host.
	failedChecks []string
}

// inspect reads the host's facts and installed files, or sets inspectErr.
func (h *host) inspect(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	var output bytes.Buffer
	began := time.Now()
	h.inspectErr = h.run(ctx, []string{"sh", "-c", inspectScript}, nil, &output, ignore)
	if h.inspectErr == nil {
		h.facts, h.installed, h.inspectErr = parseInspection(output.String())
	}

	// The host has read its clock at some time during the call.
	if seconds, err := strconv.ParseInt(h.facts["clock"], 10, 64); err == nil {
		clock := time.Unix(seconds, 0)
		h.clockOffset = max(0, time.Until(clock)) + min(0, clock.Sub(began))
	}
}

func ignore(string) {}

// inParallel calls do for several hosts at once, unless ssh may prompt.
func inParallel(hosts []*host, do func(*host)) {
	var group errgroup.Group
	group.SetLimit(connectionLimit(hosts))
	for _, h := range hosts {
		group.Go(func() error {
			do(h)
			return nil
		})
	}
	_ = group.Wait() // there are no errors
}

func connectionLimit(hosts []*host) int {
	// The prompts of several ssh processes would get mixed up on the terminal.
	if slices.ContainsFunc(hosts, func(h *host) bool { return h.prompts }) {
		return 1
	}
	return maxConnections
}

// managedFiles returns the installed files that have come from a directory, so that they can be
// installed again.
func (h *host) managedFiles() provision.Files {
	files := maps.Clone(h.installed)
	maps.DeleteFunc(files, func(name, _ string) bool {
		_, wanted := h.wanted[name]
		inManifest := strings.Contains(h.installed[".installed"], " /etc/hanode/"+name+"\n")
		return !wanted && !inManifest && name != provision.KeepalivedFile
	})
	return files
}

// parseInspection parses the output of inspectScript. files is nil if the host has not been
// installed.
func parseInspection(output string) (facts map[string]string, files provision.Files, err error) {
	// A login script may print something before the marker.
	_, output, found := strings.Cut(output, factsBegin+"\n")
	if !found {
		return nil, nil, errors.New("ssh did not run the command: check for a ForceCommand or a restricted shell")
	}
	factLines, fileLines, _ := strings.Cut(output, "\n\n")

	facts = map[string]string{}
	for line := range strings.SplitSeq(factLines, "\n") {
		name, value, _ := strings.Cut(line, " ")
		facts[name] = value
	}

	files, err = readInstalledFiles(fileLines)
	if err != nil {
		return nil, nil, fmt.Errorf("read the installed files: %w", err)
	}
	// Without a CA, the host has only the package's sample configuration.
	if files["ca.pem"] == "" {
		return facts, nil, nil
	}
	files.RevealKeys()
	return facts, files, nil
}

// unreachable reports whether the host could not be inspected.
func (h *host) unreachable() bool { return h.inspectErr != nil }

// isInstalled reports whether the inspection found the files of an earlier install.
func (h *host) isInstalled() bool { return h.installed != nil }

// inFile reports whether the fleet file has the host.
func (h *host) inFile() bool { return h.wanted != nil }

// active reports whether a systemd service is running or reloading.
func (h *host) active(unit string) bool {
	return slices.Contains(strings.Fields(h.facts["active"]), unit+".service")
}

// running reports whether the host's own node runs.
func (h *host) running() bool { return h.active("hanode") }

// busy reports whether an earlier change is unfinished.
func (h *host) busy() bool { return h.facts["busy"] != "" }

// hasClusterData reports whether the data directory of the host's own node belongs to a cluster.
func (h *host) hasClusterData() bool { return h.facts["member"] != "" }

// version returns the version of the installed hanode binary, or "" if there is none.
func (h *host) version() string { return strings.TrimPrefix(h.facts["version"], "hanode ") }

// revision returns the revision of the installed files. Its number is 0 if they have none.
func (h *host) revision() revision.Revision {
	return revision.Parse([]byte(h.installed[revision.File]))
}

// stoppedUnits returns the units that should run, and do not.
func (h *host) stoppedUnits() []string {
	units := []string{"hanode"}
	for _, name := range h.installed.Servers() {
		if !h.drained() {
			units = append(units, "hanode@"+name)
		}
	}
	keepsVirtualAddress := h.wanted[provision.KeepalivedFile] != "" && h.installed[provision.KeepalivedFile] != ""
	if keepsVirtualAddress {
		units = append(units, "keepalived")
	}
	return slices.DeleteFunc(units, h.active)
}

// trusts reports whether the host's installation shares a CA with a PEM bundle.
func (h *host) trusts(bundle string) bool {
	offered := pemBlocks(bundle)
	for _, installed := range pemBlocks(h.installed["ca.pem"]) {
		if slices.Contains(offered, installed) {
			return true
		}
	}
	return false
}

// pemBlocks returns the decoded content of each block.
func pemBlocks(text string) (blocks []string) {
	block, rest := pem.Decode([]byte(text))
	for block != nil {
		blocks = append(blocks, string(block.Bytes))
		block, rest = pem.Decode(rest)
	}
	return blocks
}

// change runs a script that changes the host, under hostLock. Anything that comes from the
// operator's files belongs in stdin, because other users of the host can see the arguments.
func (h *host) change(ctx context.Context, report func(string), script string, stdin []byte, args ...string) error {
	// With -o, the processes that the script starts do not inherit the lock.
	program := append([]string{"flock", "-o", hostLock, "sh", "-c", changePrologue + script, "sh"}, args...)
	output := changeOutput{progress: func(line string) { report(h.Address + ": " + line) }}
	err := h.run(ctx, program, stdin, nil, output.add)

	failed, ok := errors.AsType[*commandError](err)
	if ok && len(output.cause) > 0 {
		failed.output = output.cause
	} else if ok && output.begun {
		failed.output = nil // the operator has seen it
	}
	return err
}

// changePrologue marks the end of what a login prints, such as a banner.
const changePrologue = "exec 2>&1\necho " + changeBegins + "\n"

const changeBegins = "hastate-change"

// changeOutput sorts a script's lines into progress and the cause of its failure, so that the
// operator sees each once.
type changeOutput struct {
	progress func(string)
	begun    bool
	cause    []string
}

func (o *changeOutput) add(line string) {
	const maxLines = 100
	text, fromHanode := strings.CutPrefix(line, "hanode: ")
	isError := fromHanode && !strings.HasPrefix(text, "warning:")
	switch {
	case !o.begun:
		o.begun = strings.HasSuffix(line, changeBegins)
	case isError && len(o.cause) < maxLines:
		// The reason for a server's exit quotes one line of the output that follows it.
		if quoted, ok := strings.CutPrefix(text, "  | "); ok && len(o.cause) > 0 {
			o.cause[0] = strings.TrimSuffix(o.cause[0], " ("+quoted+")")
		}
		o.cause = append(o.cause, text)
	default:
		o.progress(text)
	}
}
