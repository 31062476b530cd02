// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/cluster/provision"
	"github.com/hastate/hastate/internal/cluster/revision"
)

const (
	stagingDir = "/run/hastate-apply"
	// hostLock is held during a change, so that the next run waits for one that an interrupted run
	// has left.
	hostLock = "/run/hastate-apply.lock"
	// packageNote has the SHA-256 and the version of the last package that was installed and put to
	// use.
	packageNote    = "/var/cache/hastate-package"
	keepalivedPath = "/etc/keepalived/keepalived.conf"
	factsBegin     = "hastate-facts"
	inspectTimeout = 3 * time.Minute
)

// inspectScript prints facts, an empty line, and an archive of the installed files.
const inspectScript = `echo ` + factsBegin + `; echo version $(hanode version 2>/dev/null); echo package $(cat ` +
	packageNote + ` 2>/dev/null); ` +
	`echo active $(systemctl list-units --plain --no-legend --state=active,reloading "hanode*" keepalived.service |` +
	` cut -d" " -f1); ` +
	`if [ -e /run/hanode-install ] || [ -e /run/hanode-rollback.json ]; then echo busy yes; fi; flock -n ` + hostLock +
	` true || echo busy yes; ` +
	`grep -qs cluster_id /var/lib/hanode/node.json && echo member yes; echo; ` +
	`[ -d /etc/hanode ] || exit 0; tar -chPf - /etc/hanode $(grep -ls "hactl init" ` + keepalivedPath +
	`); [ $? -le 1 ]`

// Scripts that change a host. Their input goes to stagingDir, which only root can read. What must
// not be interrupted writes to a file, so that a lost connection does not end it.
const (
	stage   = `set -e; d=` + stagingDir + `; trap "rm -rf $d" EXIT; rm -rf $d; mkdir -m 700 $d; `
	quietly = ` >$d/log 2>&1 || { cat $d/log; exit 1; }; `

	// installScript takes the flags of "hanode install".
	installScript = stage + `tar -xmf - -C $d; hanode install "$@" $d; [ -e $d/keepalived.conf ] || { ` + dropAddress +
		`}`
	dropAddress = `if grep -qs "hactl init" ` + keepalivedPath + `; then systemctl -q disable --now keepalived; mv ` +
		keepalivedPath + ` ` + keepalivedPath + `.removed; fi; `

	// packageScript takes the file's SHA-256 and the package manager's command.
	packageScript = stage +
		`cat >$d/package; sum=$1; shift; echo "$sum  $d/package" | sha256sum -c --quiet; "$@" $d/package` + quietly +
		`if systemctl -q is-active hanode; then hanode install --upgrade; fi; echo $sum $(hanode version) >` +
		packageNote
	reloadScript = `hanode install --upgrade`

	// removeScript takes the flags of "hanode install --remove". It moves data and configuration
	// aside, so that the host can join again.
	removeScript = stage + `if systemctl -q is-active hanode; then hanode install --remove "$@"` + quietly +
		`fi; systemctl -q disable --now hanode; ` +
		`systemctl stop "hanode@*"; ` + dropAddress +
		`for data in /var/lib/hanode /var/lib/hanode-servers; do if [ -n "$(ls $data 2>/dev/null)" ]; then ` +
		`to=$data.removed-$(date +%s); mkdir -m 700 $to; mv $data/* $to; echo "its data is now in $to"; fi; done; ` +
		`[ -n "$(ls /etc/hanode)" ] || exit 0; to=/var/backups/hanode/removed-$(date +%s); umask 077; mkdir -p $to; ` +
		`mv /etc/hanode/* $to; echo "its configuration is now in $to"`
)

// host is a machine, and what the inspection has found there.
type host struct {
	provision.Host
	shell
	// err is why it could not be inspected.
	err   error
	facts map[string]string
	// installed is empty before the first install.
	installed, wanted provision.Files
}

func (h *host) inspect(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	var output bytes.Buffer
	h.err = h.run(ctx, []string{"sh", "-c", inspectScript}, nil, &output, func(string) {})
	if h.err == nil {
		h.facts, h.installed, h.err = parseInspection(output.String())
	}
}

func parseInspection(output string) (facts map[string]string, files provision.Files, err error) {
	_, output, found := strings.Cut(output, factsBegin+"\n") // a login script may print something first
	if !found {
		return nil, nil, errors.New("ssh did not run the command: check for a ForceCommand or a restricted shell")
	}
	head, archive, _ := strings.Cut(output, "\n\n")
	facts = map[string]string{}
	files = provision.Files{}
	for _, line := range strings.Split(head, "\n") {
		name, value, _ := strings.Cut(line, " ")
		facts[name] = value
	}
	reader := tar.NewReader(strings.NewReader(archive))
	for {
		header, err := reader.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		data, readErr := io.ReadAll(reader)
		if err = cmp.Or(err, readErr); err != nil {
			return nil, nil, fmt.Errorf("read the installed files: %w", err)
		}
		files[strings.TrimPrefix(strings.TrimPrefix(header.Name, "/etc/hanode/"), "/etc/keepalived/")] = string(data)
	}
	if files["ca.pem"] == "" { // it has only the package's sample
		files = nil
	}
	return facts, files, nil
}

func (h *host) active(unit string) bool {
	return slices.Contains(strings.Fields(h.facts["active"]), unit+".service")
}

func (h *host) running() bool { return h.active("hanode") }

func (h *host) version() string { return strings.TrimPrefix(h.facts["version"], "hanode ") }

func (h *host) revision() revision.Revision {
	return revision.Parse([]byte(h.installed[revision.File]))
}

// stopped returns the units that should run, and do not.
func (h *host) stopped() []string {
	units := []string{"hanode"}
	for _, name := range h.installed.Servers() {
		units = append(units, "hanode@"+name)
	}
	if h.wanted[provision.KeepalivedFile] != "" && h.installed[provision.KeepalivedFile] != "" {
		units = append(units, "keepalived")
	}
	return slices.DeleteFunc(units, h.active)
}

// trusts reports whether the host's installation shares a CA with a bundle.
func (h *host) trusts(bundle string) bool {
	for block, rest := pem.Decode([]byte(h.installed["ca.pem"])); block != nil; block, rest = pem.Decode(rest) {
		for other, more := pem.Decode([]byte(bundle)); other != nil; other, more = pem.Decode(more) {
			if bytes.Equal(block.Bytes, other.Bytes) {
				return true
			}
		}
	}
	return false
}

// change runs one of the scripts above. No argument comes from a file.
func (h *host) change(ctx context.Context, report func(string), script string, stdin []byte, args ...string) error {
	program := append([]string{"flock", "-o", hostLock, "sh", "-c", script, "sh"}, args...)
	err := h.run(ctx, program, stdin, nil, func(line string) { report(h.Address + ": " + line) })
	if failed, ok := errors.AsType[*commandError](err); ok {
		failed.dropProgress()
	}
	return err
}

func archive(files provision.Files) []byte {
	var data bytes.Buffer
	w := tar.NewWriter(&data)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		_ = w.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(files[name]))}) // it writes to memory
		_, _ = io.WriteString(w, files[name])
	}
	_ = w.Close()
	return data.Bytes()
}
