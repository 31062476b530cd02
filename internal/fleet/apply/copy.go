// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/fleet/seal"
	"github.com/hastate/hastate/internal/status/revision"
)

// maxCopyBytes limits what is read from a host, which may be compromised.
const maxCopyBytes = 64 << 20

// sealedContent is what the hosts keep of a directory.
type sealedContent struct {
	// Files are the directory's shared files. They are bytes, because not all need be UTF-8.
	Files map[string][]byte `json:"files"`
	applied
}

// syncRecord is the content of provision.SyncFile. It describes the copy that the directory has last
// fetched or stored.
type syncRecord struct {
	ID         string `json:"id"`
	Generation int    `json:"generation"`
	// Digests has the digest of each of the copy's files.
	Digests map[string]string `json:"digests"`
	// Audience is a digest of who can open the copy.
	Audience string `json:"audience"`
	applied
	// Base is the last applied fleet file that the directory's own is known to include.
	Base string `json:"base,omitempty"`
}

// Copy connects a directory with the sealed copy of it that the hosts keep.
type Copy struct {
	// Unreachable says which hosts ssh has not reached, and why. It is nil if there are none.
	Unreachable error
	// Installed is set if a host that ssh has reached has hastate's files.
	Installed bool

	dir    *provision.Directory
	secret string
	// changesSecret is set if the copy on the hosts is sealed with another secret, or with none.
	changesSecret bool
	record        syncRecord
	// last is the record's fleet file as it was before this run.
	last applied
	// stored is set once this run has stored a copy.
	stored bool
	// found is the ID of the newest complete copy on the hosts, or "".
	found string
	// holders has the IDs of the hosts that have a part of that.
	holders []string
	// logins has how ssh has reached each host, by its address, so that nothing is asked twice.
	logins map[string]shell
}

// AppliedFile returns the fleet file that was applied last, or "". c may be nil.
func (c *Copy) AppliedFile() string {
	if c == nil {
		return ""
	}
	return c.last.File
}

func (c *Copy) readRecord() error {
	data, err := os.ReadFile(c.dir.Path(provision.SyncFile))
	if errors.Is(err, fs.ErrNotExist) || c.dir.IsNew() {
		return nil
	}
	if err == nil && json.Unmarshal(data, &c.record) != nil {
		c.record = syncRecord{} // the directory is then fetched again
	}
	return err
}

func (c *Copy) writeRecord() error {
	data, _ := json.Marshal(c.record) // every field can be encoded
	return fsutil.WriteFile(c.dir.Path(provision.SyncFile), data)
}

func digestOf(text string) string { return revision.Digest(map[string]string{"": text}) }

func digestsOf(files provision.Files) map[string]string {
	digests := map[string]string{}
	for name, text := range files {
		digests[name] = digestOf(text)
	}
	return digests
}

// audience returns syncRecord.Audience for the fleet file as it is now. The CA's key hides the secret.
func (c *Copy) audience(files provision.Files) string {
	all := map[string]string{"": c.secret + files["ca.key"]}
	for _, h := range c.dir.Hosts {
		all[h.ID] = ""
	}
	return revision.Digest(all)
}

// readCopies returns the copies that the reachable hosts have, newest first, and the IDs of each
// copy's hosts.
func readCopies(ctx context.Context, hosts []*host) (groups []seal.Group, holders map[string][]string) {
	parts := make([][]seal.Part, len(hosts))
	inParallel(hosts, func(h *host) {
		if !h.unreachable() {
			parts[slices.Index(hosts, h)] = h.readParts(ctx)
		}
	})
	holders = map[string][]string{}
	for i, h := range hosts {
		h.hasParts = len(parts[i]) > 0
		for _, part := range parts[i] {
			holders[part.ID()] = append(holders[part.ID()], h.ID)
		}
	}
	return seal.Collect(parts), holders
}

// readParts returns the host's parts. One that cannot be read is left out, because the other hosts
// may be enough.
func (h *host) readParts(ctx context.Context) (parts []seal.Part) {
	output, _ := h.read(ctx, copyReadScript)
	for line := range strings.Lines(output) {
		var part seal.Part
		if json.Unmarshal([]byte(line), &part) == nil {
			parts = append(parts, part)
		}
	}
	return parts
}

// read runs a script that changes nothing, and returns what it prints after factsBegin.
func (h *host) read(ctx context.Context, script string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	var output boundedBuffer
	err := h.run(ctx, append([]string{"sh", "-c", script, "sh"}, args...), nil, &output, ignore)
	_, text, _ := strings.Cut(output.data.String(), factsBegin+"\n")
	return text, err
}

// boundedBuffer takes up to maxCopyBytes.
type boundedBuffer struct{ data bytes.Buffer }

func (b *boundedBuffer) Write(data []byte) (int, error) {
	if b.data.Len()+len(data) > maxCopyBytes {
		return 0, io.ErrShortBuffer
	}
	return b.data.Write(data)
}

// newestGenuine returns the newest copy that can be opened, and that a minority of the hosts cannot
// have made up: most of them have it, or the directory already knows it.
func (c *Copy) newestGenuine(groups []seal.Group, hosts []*host) (newest seal.Group, found bool) {
	for _, group := range groups {
		isKnown := group.Complete() && group.ID() == c.record.ID
		if isKnown || group.HasMajorityOf(countHolders(hosts)) {
			return group, true
		}
	}
	return seal.Group{}, false
}

// countHolders returns how many hosts should have a copy: all but those that are still to be added.
func countHolders(hosts []*host) (count int) {
	for _, h := range hosts {
		if h.unreachable() || h.isInstalled() || h.hasParts {
			count++
		}
	}
	return count
}

// isOutdated reports whether the hosts need a new copy of these files.
func (c *Copy) isOutdated(files provision.Files, hosts []*host) bool {
	if len(hosts) < seal.MinHolders {
		return false
	}
	lacksPart := func(h *host) bool { return !h.unreachable() && !slices.Contains(c.holders, h.ID) }
	return c.found != c.record.ID || c.changesSecret ||
		slices.ContainsFunc(hosts, lacksPart) ||
		c.record.Audience != c.audience(files) ||
		!maps.Equal(c.record.Digests, digestsOf(files)) ||
		!sameSettings(c.record.File, c.dir.FleetText)
}

// shareSteps describes the new copy, if it has another secret, or is all that the run has to store.
func (r *Run) shareSteps() ([]Step, error) {
	if r.Copy == nil {
		return nil, nil
	}
	if r.Copy.changesSecret {
		summary := "seal their copy of the directory with the new seal_secret, which all operators then need"
		if r.Copy.secret == "" {
			summary = "seal their copy of the directory without a seal_secret"
		}
		return []Step{{Action: actionShare, Target: "hosts", Summary: summary}}, nil
	}
	files, err := r.Copy.dir.SharedFiles()
	isFirst := r.Copy.found == ""
	if err != nil || !r.Copy.isOutdated(files, r.hosts) || len(r.Plan.Changes) > 0 && !isFirst {
		return nil, err
	}
	summary := "store a sealed copy of the directory, which only root on a majority of them can open"
	return []Step{{Action: actionShare, Target: "hosts", Summary: summary}}, nil
}

// checkCopyUnchanged refuses if another run has stored a copy since this one has fetched. It needs the lock.
func (r *Run) checkCopyUnchanged(ctx context.Context) error {
	if r.Copy == nil {
		return nil
	}
	groups, _ := readCopies(ctx, r.hosts)
	newest, found := r.Copy.newestGenuine(groups, r.hosts)
	if found && newest.ID() != r.Copy.found {
		return errPlanOutdated
	}
	return nil
}

// share stores the directory on the hosts, with its fleet file as the one that was applied last.
func (r *Run) share(ctx context.Context) error {
	c := r.Copy
	if c == nil {
		return nil
	}
	return r.shareAs(ctx, readCheckout(ctx, c.dir.Path()).applying(ctx, c.last, c.dir.FleetText, r.Operator))
}

// withdraw takes back that the fleet file and its secrets were applied, after a run has failed
// without an effect. The previous file and its successors can then be applied as usual.
func (r *Run) withdraw(ctx context.Context) error {
	hostsHaveIt := r.Copy != nil && r.Copy.last.File != "" && r.Copy.stored
	if err := r.Plan.WithdrawSecrets(); err != nil || !hostsHaveIt {
		return err
	}
	return r.shareAs(ctx, r.Copy.last)
}

// shareAs stores the directory on the hosts, if it has changed. It needs the lock. A majority of the
// hosts is enough.
func (r *Run) shareAs(ctx context.Context, file applied) error {
	c := r.Copy
	files, err := c.dir.SharedFiles()
	if err != nil {
		return err
	}
	defer r.markDone(actionShare)
	if len(r.hosts) < seal.MinHolders || !c.isOutdated(files, r.hosts) && file.equal(c.record.applied) {
		return nil
	}

	content := sealedContent{Files: map[string][]byte{}, applied: file}
	for name, text := range files {
		content.Files[name] = []byte(text)
	}
	plain, _ := json.Marshal(content) // every field can be encoded
	parts, err := seal.Seal(plain, c.secret, c.record.Generation+1, len(r.hosts))
	if err != nil {
		return err
	}

	box := parts[0].Box
	stored := r.storeParts(ctx, parts)
	if len(stored) < box.Needed() && !r.Force && ctx.Err() == nil {
		return Error{
			Cause: fmt.Errorf(
				"only %d of %d hosts have stored the directory's copy, so its new keys would be lost with it",
				len(stored),
				len(r.hosts),
			),
			Advice: "make more hosts reachable, and run apply again; or keep this directory, and add --force",
		}
	}
	if len(stored) < box.Needed() {
		r.report("warning: too few hosts have the directory's copy, so keep this directory, and apply from it again")
		return context.Cause(ctx)
	}
	c.stored = true
	c.found = box.ID()
	c.changesSecret = false
	c.holders = nil
	for _, h := range stored {
		c.holders = append(c.holders, h.ID)
	}
	c.record = syncRecord{
		ID:         box.ID(),
		Generation: box.Generation,
		Digests:    digestsOf(files),
		Audience:   c.audience(files),
		applied:    content.applied,
		Base:       content.File,
	}
	if err := c.writeRecord(); err != nil {
		return err
	}

	// The older copies go only now that this one is complete. The next run repeats what fails here.
	inParallel(stored, func(h *host) { _, _ = h.read(ctx, copyPruneScript, box.ID()) })
	return nil
}

// storeParts gives each reachable host its part, and returns those that have taken it.
func (r *Run) storeParts(ctx context.Context, parts []seal.Part) (stored []*host) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	var mu sync.Mutex
	inParallel(r.hosts, func(h *host) {
		if h.unreachable() {
			return
		}
		part := parts[slices.Index(r.hosts, h)]
		line, _ := json.Marshal(part) // every field can be encoded
		line = append(line, '\n')
		program := []string{"sh", "-c", copyStoreScript, "sh", part.ID(), strconv.Itoa(len(line))}
		if err := h.run(ctx, program, line, nil, ignore); err != nil {
			err = cmp.Or(ctx.Err(), err)
			r.report(fmt.Sprintf("warning: %s cannot store the directory's copy: %v", h.Address, err))
			return
		}
		mu.Lock()
		defer mu.Unlock()
		stored = append(stored, h)
	})
	return stored
}
