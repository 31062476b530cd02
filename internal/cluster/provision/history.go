// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/hastate/hastate/internal/cluster/revision"
)

// Steps are what a change needs besides installs.
type Steps struct {
	// Promote are the hosts that get a vote that has become free.
	Promote []Host        `yaml:"promote,omitempty"`
	Leaving []LeavingHost `yaml:"leaving,omitempty"`
	// DeadGroups are those of removed models.
	DeadGroups []string `yaml:"dead_groups,omitempty"`
}

// unconfirmed is what runs have left to do since "hactl apply" last finished. Init cannot see
// whether it is done.
type unconfirmed struct {
	Steps `yaml:",inline"`
	// Install is the order of the last change.
	Install []string `yaml:"install,flow,omitempty"`
}

// carrySteps keeps the steps of earlier runs, except those that the file has since undone.
func (p *Plan) carrySteps() {
	before := p.before.Unconfirmed
	wanted := map[string]bool{}
	for _, h := range p.Hosts {
		for _, id := range p.Nodes(h) {
			wanted[id] = true
		}
	}
	for _, h := range before.Leaving {
		h.Nodes = slices.DeleteFunc(slices.Clone(h.Nodes), func(id string) bool { return wanted[id] })
		h.Replaced = h.Replaced || wanted[h.ID]
		stored := h.Certificates
		h.Certificates = nil
		for _, name := range stored {
			if exists(p.Path(name)) {
				h.Certificates = append(h.Certificates, p.Path(name))
			}
		}
		if len(h.Certificates) > 0 { // the operator may delete replacedDir when all is done
			p.Earlier.Leaving = append(p.Earlier.Leaving, h)
		}
	}
	p.Earlier.Promote = slices.DeleteFunc(slices.Clone(before.Promote), func(h Host) bool { return !wanted[h.ID] })
	p.Earlier.DeadGroups = slices.DeleteFunc(slices.Clone(before.DeadGroups), func(group string) bool {
		_, back := p.Models[group]
		return back
	})

	next := unconfirmed{Steps: p.AllSteps(), Install: before.Install}
	for i, h := range next.Leaving { // the directory may move
		next.Leaving[i].Certificates = nil
		for _, name := range h.Certificates {
			relative, _ := filepath.Rel(p.dir, name) // Path has made it
			next.Leaving[i].Certificates = append(next.Leaving[i].Certificates, filepath.ToSlash(relative))
		}
	}
	if len(p.Install) > 0 {
		next.Install = nil
	}
	for _, h := range p.Install {
		next.Install = append(next.Install, h.ID)
	}
	p.next.Unconfirmed = next
}

// AllSteps are those of this run and of earlier ones.
func (p *Plan) AllSteps() Steps {
	return Steps{
		slices.Concat(p.Earlier.Promote, p.Promote),
		slices.Concat(p.Earlier.Leaving, p.Leaving),
		slices.Concat(p.Earlier.DeadGroups, p.DeadGroups),
	}
}

// LastOrder returns all hosts, beginning with those of the last change in their order.
func (p *Plan) LastOrder() []Host {
	order := p.next.Unconfirmed.Install
	rank := func(h Host) int { return slices.Index(append(slices.Clone(order), h.ID), h.ID) }
	return slices.SortedStableFunc(slices.Values(p.Hosts), func(a, b Host) int { return rank(a) - rank(b) })
}

// Confirm records that nothing is left to do. It follows Write.
func (p *Plan) Confirm() error {
	p.next.Unconfirmed = unconfirmed{}
	p.next.Formed = true
	return p.writeState()
}

// Revision returns the directory's revision after Write. Before that, new certificates make its
// digests provisional.
func (p *Plan) Revision() (revision.Revision, error) {
	r := revision.Revision{Hosts: map[string]string{}}
	for _, h := range p.Hosts {
		files, err := p.HostFiles(h)
		if err != nil {
			return r, err
		}
		r.Hosts[h.ID] = revision.Digest(files)
	}
	last := ""
	for _, id := range p.next.History {
		number := 0
		_, _ = fmt.Sscanf(id, "%d-", &number)
		if number >= r.Number {
			r.Number = number
			last = id
		}
	}
	if r.ID() != last {
		r.Number++
	}
	return r, nil
}

// Knows reports whether r is this directory's revision, or one that it descends from.
func (p *Plan) Knows(r revision.Revision) bool { return slices.Contains(p.next.History, r.ID()) }

// Supersede makes the directory descend from r.
func (p *Plan) Supersede(r revision.Revision) {
	if !p.Knows(r) {
		p.next.History = append(p.next.History, r.ID())
	}
}

// stampOf returns the revision in a host's directory.
func (p *Plan) stampOf(h Host) revision.Revision {
	data, _ := os.ReadFile(p.Path(h.ID, revision.File)) // release 0.4.0 wrote none
	return revision.Parse(data)
}

// changedByHand reports whether a host's files are no longer those of its revision.
func (p *Plan) changedByHand(h Host) bool {
	files, err := p.HostFiles(h)
	stamp := p.stampOf(h)
	return err == nil && stamp.Number > 0 && stamp.Own() != revision.Digest(files)
}

// WriteRevision ends Write. It gives the new revision to the hosts whose files have changed, so
// that the others need no install.
func (p *Plan) WriteRevision() error {
	for _, h := range p.Hosts {
		if stamp := p.stampOf(h); stamp.Number > 0 { // an interrupted run may have written it
			p.Supersede(stamp)
		}
	}
	r, err := p.Revision()
	if err != nil {
		return err
	}
	p.Supersede(r)
	for _, h := range p.Hosts {
		r.Host = h.ID
		if p.stampOf(h).Own() != r.Own() {
			if err := p.write(path.Join(h.ID, revision.File), r.Encode()); err != nil {
				return err
			}
		}
	}
	return p.writeState()
}
