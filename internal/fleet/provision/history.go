// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/hastate/hastate/internal/status/revision"
)

// Steps are what a change needs in the cluster, besides the installs on the hosts.
type Steps struct {
	// Promote are the hosts that get a vote that has become free.
	Promote []Host `yaml:"promote,omitempty"`
	// Leaving are the hosts to remove.
	Leaving []LeavingHost `yaml:"leaving,omitempty"`
	// DeadGroups are the groups of removed models.
	DeadGroups []string `yaml:"dead_groups,omitempty"`
}

// unconfirmed is what runs have left to do since "hactl apply" last finished. Init cannot see
// whether the operator has done it by hand.
type unconfirmed struct {
	Steps `yaml:",inline"`
	// Install has the IDs of the hosts of the last change, in their order.
	Install []string `yaml:"install,flow,omitempty"`
}

// findEarlierSteps sets p.Earlier to the unconfirmed steps of earlier runs, except those that the
// file has since undone.
func (p *Plan) findEarlierSteps() {
	earlier := p.before.Unconfirmed
	wantedNodes := map[string]bool{}
	for _, host := range p.Hosts {
		for _, id := range p.Nodes(host) {
			wantedNodes[id] = true
		}
	}

	for _, host := range earlier.Leaving {
		// A host that is back in the file keeps the nodes that it still needs.
		host.Nodes = slices.DeleteFunc(slices.Clone(host.Nodes), func(id string) bool { return wantedNodes[id] })
		// Its address is in use again, so nothing there may be uninstalled.
		if wantedNodes[host.ID] {
			host.Replaced = true
		}
		// The operator may delete replacedDir when all is done. Drop the step if its certificates
		// are gone from there.
		host.Certificates = p.existingPaths(host.Certificates)
		if len(host.Certificates) > 0 {
			p.Earlier.Leaving = append(p.Earlier.Leaving, host)
		}
	}
	p.Earlier.Promote = slices.DeleteFunc(slices.Clone(earlier.Promote), func(host Host) bool {
		return !wantedNodes[host.ID]
	})
	p.Earlier.DeadGroups = slices.DeleteFunc(slices.Clone(earlier.DeadGroups), func(group string) bool {
		_, isBack := p.Models[group]
		return isBack
	})
}

// existingPaths returns the paths of those files that the directory has.
func (p *Plan) existingPaths(names []string) (paths []string) {
	for _, name := range names {
		if p.has(name) {
			paths = append(paths, p.Path(name))
		}
	}
	return paths
}

// recordUnconfirmed puts the steps of this run and of earlier ones into the next state.
func (p *Plan) recordUnconfirmed() {
	next := unconfirmed{Steps: p.AllSteps()}

	// The state has relative paths, because the directory may move.
	for i, host := range next.Leaving {
		var names []string
		for _, certPath := range host.Certificates {
			name, _ := filepath.Rel(p.dir, certPath) // it is inside the directory
			names = append(names, filepath.ToSlash(name))
		}
		next.Leaving[i].Certificates = names
	}

	// Keep the order of the last run that changed any host.
	for _, host := range p.Install {
		next.Install = append(next.Install, host.ID)
	}
	if len(p.Install) == 0 {
		next.Install = p.before.Unconfirmed.Install
	}
	p.next.Unconfirmed = next
}

// AllSteps returns the steps of earlier runs, and then those of this run.
func (p *Plan) AllSteps() Steps {
	return Steps{
		Promote:    slices.Concat(p.Earlier.Promote, p.Promote),
		Leaving:    slices.Concat(p.Earlier.Leaving, p.Leaving),
		DeadGroups: slices.Concat(p.Earlier.DeadGroups, p.DeadGroups),
	}
}

// LastOrder returns all hosts, beginning with those of the last change in their order.
func (p *Plan) LastOrder() []Host {
	order := p.next.Unconfirmed.Install
	rank := func(host Host) int {
		if i := slices.Index(order, host.ID); i >= 0 {
			return i
		}
		return len(order)
	}
	hosts := slices.Clone(p.Hosts)
	slices.SortStableFunc(hosts, func(a, b Host) int { return rank(a) - rank(b) })
	return hosts
}

// Confirm records that the cluster has formed, and that no step is left to do. It follows Write.
func (p *Plan) Confirm() error {
	p.next.Unconfirmed = unconfirmed{}
	p.next.Formed = true
	if err := p.confirmTrust(); err != nil {
		return err
	}
	return p.writeState()
}

// Revision returns the directory's revision as it is after Write. Before Write, the digest of a
// host that gets a new certificate is provisional.
func (p *Plan) Revision() (revision.Revision, error) {
	current := revision.Revision{Hosts: map[string]string{}}
	for _, host := range p.Hosts {
		files, err := p.HostFiles(host)
		if err != nil {
			return current, err
		}
		current.Hosts[host.ID] = revision.Digest(files)
	}

	// Take the highest number in the history, or the next one if the files have changed since.
	latestID := ""
	for _, id := range p.next.History {
		number := 0
		_, _ = fmt.Sscanf(id, "%d-", &number) // an ID begins with its number
		if number >= current.Number {
			current.Number = number
			latestID = id
		}
	}
	if current.ID() != latestID {
		current.Number++
	}
	return current, nil
}

// Knows reports whether r is this directory's revision, or one that it descends from.
func (p *Plan) Knows(r revision.Revision) bool { return slices.Contains(p.next.History, r.ID()) }

// Supersede adds r to the history, so that the directory descends from it.
func (p *Plan) Supersede(r revision.Revision) {
	if !p.Knows(r) {
		p.next.History = append(p.next.History, r.ID())
	}
}

// hostRevision returns the revision in a host's directory. Its number is 0 if there is none.
func (p *Plan) hostRevision(host Host) revision.Revision {
	data, _ := os.ReadFile(p.Path(host.ID, revision.File)) // a new host has none
	return revision.Parse(data)
}

// changedByHand reports whether a host's files are no longer those of its revision.
func (p *Plan) changedByHand(host Host) bool {
	files, err := p.HostFiles(host)
	if err != nil {
		return false
	}
	recorded := p.hostRevision(host)
	return recorded.Number > 0 && recorded.Own() != revision.Digest(files)
}

// WriteRevision is the last step of Write. It gives the new revision only to the hosts whose files
// have changed, so that the others need no install, and then writes the state.
func (p *Plan) WriteRevision() error {
	// An interrupted run may have given a host a revision that is not in the state.
	for _, host := range p.Hosts {
		if recorded := p.hostRevision(host); recorded.Number > 0 {
			p.Supersede(recorded)
		}
	}
	current, err := p.Revision()
	if err != nil {
		return err
	}
	p.Supersede(current) // this adds it to the history

	for _, host := range p.Hosts {
		current.Host = host.ID
		filesUnchanged := p.hostRevision(host).Own() == current.Own()
		if filesUnchanged {
			continue
		}
		if err := p.write(path.Join(host.ID, revision.File), current.Encode()); err != nil {
			return err
		}
	}
	return p.writeState()
}
