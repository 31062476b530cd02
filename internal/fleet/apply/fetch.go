// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/fleet/seal"
)

// Purpose is why a directory is fetched.
type Purpose int

const (
	// ToRead brings the directory up to date, and does no more.
	ToRead Purpose = iota
	// ToOperate is satisfied with an outdated directory if the operator lacks the seal_secret.
	ToOperate
	// ToReadLogs is satisfied with an outdated directory, so that it waits for no other host.
	ToReadLogs
	// ToApply also refuses a fleet file that would undo a change, unless Options.Overwrite is set.
	// It rebuilds the directory if the hosts have no copy.
	ToApply
)

// Fetch brings a directory up to date from the sealed copy on the hosts. It changes no host, and
// precedes the plan. The result goes into Options.Copy.
func Fetch(ctx context.Context, options Options, dir *provision.Directory, purpose Purpose) (*Copy, error) {
	if purpose == ToReadLogs && !dir.IsNew() {
		return nil, nil //nolint:nilnil // see Options.Copy
	}
	secret, err := dir.SealSecret()
	// Without the secret, an operator can still work with what the directory has.
	if err != nil && purpose == ToOperate && !dir.IsNew() {
		return nil, nil //nolint:nilnil // see Options.Copy
	}
	if err != nil {
		return nil, err
	}
	c := &Copy{dir: dir, secret: secret, logins: map[string]shell{}}
	if err := c.readRecord(); err != nil {
		return nil, err
	}

	r := &Run{Options: options}
	for _, h := range dir.Hosts {
		r.hosts = append(r.hosts, &host{Host: h, shell: r.shellFor(h.Address)})
	}
	if err := r.inspectHosts(ctx); err != nil {
		return nil, err
	}
	if err := r.refuseOlderRelease(); err != nil && purpose == ToApply {
		return nil, err
	}
	c.Unreachable = r.Unreachable()
	c.Installed = slices.ContainsFunc(r.hosts, (*host).isInstalled)
	for _, h := range r.hosts {
		c.logins[h.Address] = h.shell
	}
	groups, holders := readCopies(ctx, r.hosts)
	newest, found := c.newestGenuine(groups, r.hosts)
	if found {
		c.found = newest.ID()
		c.holders = holders[c.found]
		c.record.Generation = max(c.record.Generation, newest.Generation)
	}

	// Such a copy may be newer than the directory, so a run must not replace it unasked.
	hasUnconfirmed := !found && slices.ContainsFunc(groups, seal.Group.Complete)
	switch {
	case !c.Installed:
		// A copy is then left over from hosts that were purged by hand.
		return c, cmp.Or(context.Cause(ctx), c.checkNewSecret(purpose))
	case hasUnconfirmed && !r.Force && (purpose == ToApply || dir.IsNew()):
		err = errNoMajority(r, groups)
	case found && c.found != c.record.ID:
		err = c.take(ctx, r, newest, purpose)
	case dir.IsNew():
		err = c.rebuild(r, groups, purpose)
	default:
		err = c.checkFleetFile(ctx, r, c.record.applied, purpose)
	}
	if err == nil && found && purpose == ToApply {
		err = c.checkSecret(r, newest)
	}
	if err == nil && c.changesSecret {
		err = c.checkNewSecret(purpose)
	}
	if err == nil && purpose == ToApply {
		err = dir.CheckKeysAgainst(c.record.File)
	}
	c.last = c.record.applied
	if err != nil || c.record.ID == "" {
		return c, err
	}
	if sameSettings(c.record.File, dir.FleetText) {
		c.record.Base = c.record.File
	}
	return c, c.writeRecord()
}

// checkSecret refuses a secret that does not open the hosts' copy, unless Options.Reseal is set. A
// directory that is up to date needs no secret to work, and would seal the next copy with a typo.
func (c *Copy) checkSecret(r *Run, newest seal.Group) error {
	_, err := newest.Open(c.secret)
	differs := errors.Is(err, seal.ErrSecret)
	if differs && !r.Reseal {
		return errOtherSecret("; to change or remove it on purpose, run 'hactl apply --reseal'")
	}
	isFirstSecret := !newest.HasSecret && c.secret != ""
	c.changesSecret = (differs || isFirstSecret) && len(c.dir.Hosts) >= seal.MinHolders
	return nil
}

// checkNewSecret refuses a secret that the hosts could guess by trying.
func (c *Copy) checkNewSecret(purpose Purpose) error {
	const minLength = 16
	if purpose != ToApply || c.secret == "" || len(c.secret) >= minLength {
		return nil
	}
	return Error{
		Cause:  fmt.Errorf("a new seal_secret needs at least %d characters", minLength),
		Advice: "nothing was done: use a value from 'openssl rand -hex 24'",
	}
}

func errNoMajority(r *Run, groups []seal.Group) error {
	newest := groups[slices.IndexFunc(groups, seal.Group.Complete)]
	return Error{
		Cause: errors.Join(r.Unreachable(), fmt.Errorf(
			"only %d of the %d hosts in %s have the same copy of the directory, and a minority could forge one",
			newest.Found(), countHolders(r.hosts), provision.FleetFile)),
		Advice: "nothing was done: make more hosts reachable; if hosts were added since the last apply, " +
			"run 'hactl login' with that apply's file first; 'hactl apply --force' ignores the copy",
	}
}

func errOtherSecret(moreAdvice string) error {
	return Error{
		Cause: fmt.Errorf("cannot open the hosts' copy of the directory: %w", seal.ErrSecret),
		Advice: "nothing was done: give seal_secret in " + provision.FleetFile + " the value of the last apply" +
			moreAdvice,
	}
}

// shellFor returns the shell for a host, with what the operator has already entered for it.
func (r *Run) shellFor(address string) shell {
	if r.Copy != nil {
		if known, ok := r.Copy.logins[address]; ok {
			return known
		}
	}
	return shell{address: address, standIn: r.standIn}
}

// take replaces the directory's shared files with those of a copy.
func (c *Copy) take(ctx context.Context, r *Run, newest seal.Group, purpose Purpose) error {
	plain, err := newest.Open(c.secret)
	if errors.Is(err, seal.ErrNoSecret) && r.Reseal {
		plain, err = newest.Open("")
	}
	if errors.Is(err, seal.ErrNoSecret) {
		return Error{
			Cause: fmt.Errorf("cannot trust the hosts' copy of the directory: %w", err),
			Advice: "nothing was done: if seal_secret is new in " + provision.FleetFile +
				", run 'hactl apply --reseal'; otherwise someone has removed the secret, or has forged the copy",
		}
	}
	if errors.Is(err, seal.ErrSecret) {
		return errOtherSecret("; before a --reseal, run 'hactl login' with that value")
	}
	var content sealedContent
	if err == nil {
		err = json.Unmarshal(plain, &content)
	}
	if err != nil {
		return fmt.Errorf("cannot open the hosts' copy of the directory: %w", err)
	}
	files := provision.Files{}
	for name, data := range content.Files {
		files[name] = string(data)
	}

	if c.dir.IsOfAnotherFleet(files) {
		return errAnotherFleet(c.holders[0])
	}
	if err := c.checkFleetFile(ctx, r, content.applied, purpose); err != nil {
		return err
	}
	wasShared := func(name, text string) bool { return c.record.Digests[name] == digestOf(text) }
	savedIn, err := c.dir.Replace(files, wasShared)
	if err != nil {
		return err
	}
	r.report("fetched the fleet's directory from the hosts")
	if savedIn != "" {
		r.report("warning: some files here differed from the hosts' copy, and are now in " + savedIn)
	}

	c.record.ID = c.found
	c.record.Generation = newest.Generation
	c.record.Digests = digestsOf(files)
	c.record.applied = content.applied
	// Another secret or other hosts must lead to a new copy.
	c.record.Audience = ""
	if newest.HasSecret == (c.secret != "") && len(newest.Shares) == len(c.dir.Hosts) {
		c.record.Audience = c.audience(files)
	}
	return nil
}

func errAnotherFleet(address string) error {
	return Error{
		Cause: fmt.Errorf("%s belongs to a cluster with another CA than this directory's", address),
		Advice: "nothing was done: check the hosts' addresses; to take that cluster over, " +
			"start from a directory that has only its " + provision.FleetFile,
	}
}

// rebuild fills a new directory from the installed files, because there is no copy to open.
func (c *Copy) rebuild(r *Run, incomplete []seal.Group, purpose Purpose) error {
	if len(incomplete) > 0 && !r.Force {
		newest := incomplete[0]
		return Error{
			Cause: errors.Join(r.Unreachable(), fmt.Errorf(
				"the hosts' copy of the directory opens with %d hosts, and only %d of those in %s have it",
				newest.Needed(), newest.Found(), provision.FleetFile)),
			Advice: "nothing was done: make more of the fleet's hosts reachable, or use an operator's directory; " +
				"if both are lost, 'hactl apply --force' gives the fleet a second CA",
		}
	}
	if purpose != ToApply {
		return Error{
			Cause:  errors.New("the hosts have no copy of the fleet's directory yet"),
			Advice: "run 'hactl apply' once, in the directory that installed them if that still exists, or else here",
		}
	}

	installed := map[string]provision.Files{}
	for _, h := range r.hosts {
		if h.isInstalled() && h.nodeID() == h.ID {
			installed[h.ID] = h.filesFromDirectory()
		}
	}
	if err := c.dir.Rebuild(installed, slices.ContainsFunc(r.hosts, (*host).hasClusterData)); err != nil {
		return Error{
			Cause: errors.Join(
				fmt.Errorf("the hosts are installed, and this directory is new: %w", err),
				r.Unreachable(),
			),
			Advice: "nothing was done: check that the hosts are those of one fleet, or use that fleet's directory",
		}
	}
	r.report("warning: the hosts have no copy of the fleet's directory, so it was rebuilt from their files. " +
		"If the directory that installed them still exists, apply from there first: " +
		"only it has the first CA's key, and the key to earlier backups")
	return nil
}

// filesFromDirectory returns the installed files that the manifest lists. A host that was set up by
// hand has no manifest.
func (h *host) filesFromDirectory() provision.Files {
	if h.installed[".installed"] == "" {
		return h.installed
	}
	return h.managedFiles()
}
