// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

// renewBefore is how long before its expiry a run renews a node's certificate.
const renewBefore = 90 * 24 * time.Hour

// Outcome is how a run changes the directory, and what is left to do on the hosts.
type Outcome struct {
	Changes []Change
	// Added are the hosts that get a directory.
	Added []Host
	// Install are the hosts whose directories change, in an order that keeps each model available.
	Install []Host
	Steps
	// Earlier are the steps of earlier runs, which may have been done by hand.
	Earlier Steps
}

// Change is one change, with the files or directories that get it.
type Change struct {
	Paths []string `json:"paths"`
	Lines []string `json:"lines"`
}

// LeavingHost is a host that is no longer in the file.
type LeavingHost struct {
	Host `yaml:",inline"`
	// Replaced is set if the host is known to be off.
	Replaced bool
	// Nodes are its nodes' IDs, with the host's own last, and Certificates the paths of their
	// certificates.
	Nodes, Certificates []string
}

func (p *Plan) note(name string, lines ...string) {
	p.Changes = withChange(p.Changes, name, lines)
}

func withChange(changes []Change, name string, lines []string) []Change {
	if i := slices.IndexFunc(changes, func(c Change) bool { return slices.Equal(c.Lines, lines) }); i >= 0 {
		changes[i].Paths = append(changes[i].Paths, name)
		return changes
	}
	return append(changes, Change{[]string{name}, lines})
}

// unusedName returns a free path in replacedDir.
func (p *Plan) unusedName(name string) string {
	_, free := p.retiredNames(name)
	return free
}

// retiredNames returns the last path in replacedDir that is taken, if any, and the next.
func (p *Plan) retiredNames(name string) (last, free string) {
	for n := 1; ; n++ {
		last = free
		free = path.Join(replacedDir, fmt.Sprintf("%s.%d", strings.ReplaceAll(name, "/", "-"), n))
		if !exists(p.Path(free)) {
			return last, free
		}
	}
}

// retire moves what is no longer needed out of the way, with any edits, and returns its new path.
func (p *Plan) retire(name, why string) string {
	last, to := p.retiredNames(name)
	if exists(p.Path(name)) {
		p.moves = append(p.moves, [2]string{name, to})
		why += "; it moves to " + to
	} else if last != "" { // an interrupted run has moved it
		to = last
	}
	p.note(name, why)
	return p.Path(to)
}

// compare finds the differences between the directory and the generated files.
func (p *Plan) compare() error {
	if _, ok := p.writes[FleetFile]; ok {
		p.note(FleetFile, "written")
	}
	p.findLeaving()
	var errs []error
	var edited []string
	ranks := map[string]int{}
	for _, h := range p.layout.hosts {
		before, known := p.before.Hosts[h.ID]
		pending := len(p.writes) + len(p.moves) + len(p.certificates)
		p.Hosts = append(p.Hosts, h.Host)
		if !known || h.ID == p.replaced {
			before = hostRecord{}
			p.Added = append(p.Added, h.Host)
		} else if h.Voter && !before.Voter {
			p.Promote = append(p.Promote, h.Host)
		}
		ranks[h.ID] = p.compareServers(h, before)
		for _, name := range slices.Sorted(maps.Keys(h.Files)) {
			line, err := p.compareFile(h, name, before)
			errs = append(errs, err)
			if line > 0 {
				edited = append(edited, fmt.Sprintf("%s (line %d)", p.Path(h.ID, name), line))
			}
		}
		if _, generated := h.Files[envFile]; !generated && h.ID != p.replaced && exists(p.Path(h.ID, envFile)) {
			edited = append(edited, p.Path(h.ID, envFile))
		}
		errs = append(errs, p.planCertificates(h))
		if len(p.writes)+len(p.moves)+len(p.certificates) > pending {
			p.Install = append(p.Install, h.Host)
		} else if p.changedByHand(h.Host) {
			p.Install = append(p.Install, h.Host)
			p.note(h.ID, "changed since the last run")
		}
	}
	if len(edited) > 0 {
		p.Warnings = append(p.Warnings, fmt.Sprintf(
			"edits by hand are kept, but new hosts and servers get only what is in %s: %s",
			FleetFile, strings.Join(edited, ", "),
		))
	}
	ca, _ := pki.Read(p.Path("ca.pem")) // the first run has none
	cert, err := pki.Read(p.Path(GateBundleDir, "gate.pem"))
	if err == nil && needsRenewal(cert, ca) && exists(p.Path("ca.key")) {
		p.retire(GateBundleDir, "renewed, so copy it to the applications' hosts again")
	} else if !exists(p.Path(GateBundleDir)) && exists(p.Path("ca.key")) {
		p.note(GateBundleDir, "written, with a new certificate")
	}
	p.planGateMembers()
	p.warnOfGateExpiry()
	if cert, err := pki.Read(p.Path("admin.pem")); err == nil &&
		cert.Name == "admin" &&
		needsRenewal(cert, ca) &&
		exists(p.Path("ca.key")) &&
		exists(p.Path("admin.key")) {
		p.note("admin.pem", "renewed")
		p.certificates = append(p.certificates, pki.Request{
			Name:     "admin",
			Role:     auth.Admin,
			ValidFor: year,
			Replace:  true,
		})
	}
	p.order(ranks)
	p.carrySteps()
	return errors.Join(errs...)
}

func (p *Plan) findLeaving() {
	for _, id := range slices.Sorted(maps.Keys(p.before.Hosts)) {
		h := p.before.Hosts[id]
		for _, s := range h.Servers {
			if _, stays := p.Models[s.Group]; !stays && !slices.Contains(p.DeadGroups, s.Group) {
				p.DeadGroups = append(p.DeadGroups, s.Group)
			}
		}
		if _, stays := p.next.Hosts[id]; stays && id != p.replaced {
			continue
		}
		leaving := LeavingHost{Host: h.Host, Replaced: id == p.replaced}
		dir := p.retire(id, "removed host")
		for _, name := range slices.Sorted(maps.Keys(h.Servers)) {
			if h.Servers[name].Slot > 0 {
				leaving.Nodes = append(leaving.Nodes, h.nodeID(name))
				leaving.Certificates = append(leaving.Certificates, filepath.Join(dir, name, h.nodeID(name)+".pem"))
			}
		}
		leaving.Nodes = append(leaving.Nodes, id)
		leaving.Certificates = append(leaving.Certificates, filepath.Join(dir, id+".pem"))
		p.Leaving = append(p.Leaving, leaving)
		if h.BootstrapExpect > 0 && !leaving.Replaced && !p.before.Formed {
			p.Warnings = append(p.Warnings, fmt.Sprintf("a cluster that has never started would wait for %s: "+
				"only in that case, start over in a new directory with a copy of %s",
				h.Address, FleetFile))
		}
	}
	slices.Sort(p.DeadGroups)
}

// The ranks of hosts in Outcome.Install. Servers are added before others are removed, and before
// the gates of other hosts get routes to them.
const (
	gains = iota
	exchanges
	keeps
	loses
)

// compareServers notes the servers that a host gains and loses, and returns its rank.
func (p *Plan) compareServers(h *placedHost, before hostRecord) int {
	gained := before.Files == nil
	lost := false
	if gained {
		p.note(h.ID, "new host")
	}
	for _, s := range h.servers {
		if old, known := before.Servers[s.Name]; !known || old.Slot != s.Slot {
			gained = true
			p.note(h.ID, s.describe())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(before.Servers)) {
		now, stays := h.Servers[name]
		if old := before.Servers[name]; !stays && old.Slot == 0 {
			lost = true
		} else if !stays || now.Slot == 0 && old.Slot > 0 {
			lost = true
			p.retire(path.Join(h.ID, name), "removed server")
		}
	}
	if _, had := before.Files[KeepalivedFile]; had && p.VIP == "" {
		p.retire(path.Join(h.ID, KeepalivedFile), "removed")
		p.Warnings = append(p.Warnings, fmt.Sprintf("if you install %s by hand, "+
			"first delete any old copy of its directory there, and run 'systemctl disable --now keepalived'",
			h.Address))
	}
	return rankOf(gained, lost)
}

func rankOf(gained, lost bool) int {
	switch {
	case gained && lost:
		return exchanges
	case gained:
		return gains
	case lost:
		return loses
	}
	return keeps
}

// describe says where a new server is, and what its command has gained.
func (s *server) describe() string {
	target, _ := url.Parse(s.Target) // checkTarget has parsed it
	text := fmt.Sprintf("new server %s at %s", s.Name, target.Redacted())
	if s.Slot > 0 && len(s.added) > 0 {
		text += ", with " + strings.Join(s.added, " ")
	}
	return text
}

// order sorts Install. When one model replaces another, the last host that has the old one waits
// until the gates of the unchanged hosts no longer route to it.
func (p *Plan) order(ranks map[string]int) {
	exchanging := slices.DeleteFunc(slices.Clone(p.Install), func(h Host) bool { return ranks[h.ID] != exchanges })
	if len(exchanging) > 1 {
		ranks[exchanging[len(exchanging)-1].ID] = loses
	}
	slices.SortStableFunc(p.Install, func(a, b Host) int { return ranks[a.ID] - ranks[b.ID] })
}

// compareFile plans the write of a generated file. It returns the first line that was edited by
// hand, or 0.
func (p *Plan) compareFile(h *placedHost, name string, before hostRecord) (editedLine int, err error) {
	target := path.Join(h.ID, name)
	after := lines(h.Files[name])
	source := target
	generated, hadFile := before.Files[name]
	// Clients must be able to use the same keys at a new host, including those added by hand.
	if name == gateKeysFile && before.Files == nil {
		i := slices.IndexFunc(p.layout.hosts, func(o *placedHost) bool {
			return o.ID != p.replaced && p.before.Hosts[o.ID].Files != nil
		})
		if i >= 0 {
			source = path.Join(p.layout.hosts[i].ID, name)
			generated = p.before.Hosts[p.layout.hosts[i].ID].Files[name]
		}
	}
	data, err := os.ReadFile(p.Path(source))
	if errors.Is(err, fs.ErrNotExist) || source == target && h.ID == p.replaced {
		p.writes[target] = h.Files[name]
		if hadFile {
			p.note(target, append([]string{"written again"}, describeChange(name, lines(generated), after)...)...)
		} else if before.Files != nil && path.Dir(name) == "." && name != ServersFile {
			p.note(target, "new file")
		}
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	existing := lines(string(data))
	m := merge(name, lines(generated), existing, after)
	if m.conflict && p.before.Revision == 0 {
		// This release may generate another command from the same file, which must not block the
		// run.
		if m = merge(name, withCommandOf(lines(generated), after), existing, after); !m.conflict {
			p.Warnings = append(p.Warnings, fmt.Sprintf(
				"%s keeps the command that was edited by hand, and not the one that %s now gives",
				p.Path(target), FleetFile,
			))
		}
	}
	switch {
	case m.conflict && source == target:
		return 0, fmt.Errorf("%s: line %d was edited by hand, and this change would lose that: "+
			"put the edit into %s, or move the file away to have it written again",
			p.Path(target), m.editedLine, FleetFile)
	case source != target || !slices.Equal(m.text, existing):
		p.writes[target] = h.Files[name]
		if !slices.Equal(m.text, after) {
			p.writes[target] = strings.Join(append(m.text, ""), "\n")
		}
		if source == target && name != ServersFile {
			p.note(target, describeChange(name, existing, m.text)...)
		}
	}
	return m.editedLine, nil
}

func needsRenewal(cert, ca pki.Info) bool {
	return time.Until(cert.Expires) < renewBefore && ca.Expires.After(cert.Expires)
}

// planCertificates plans those that are missing, lack the virtual address, or expire soon.
func (p *Plan) planCertificates(h *placedHost) error {
	requests := []pki.Request{{Name: h.ID, Hosts: []string{h.Address}, OutDir: h.ID}}
	if p.VIP != "" {
		requests[0].Hosts = append(requests[0].Hosts, p.vip().String())
	}
	for _, s := range h.servers {
		if s.Slot > 0 {
			requests = append(requests, pki.Request{
				Name:   h.nodeID(s.Name),
				Hosts:  []string{h.Address},
				OutDir: path.Join(h.ID, s.Name),
			})
		}
	}
	ca, _ := pki.Read(p.Path("ca.pem")) // the first run has none
	canIssue := p.before.Hosts == nil || exists(p.Path("ca.key")) && exists(p.Path("ca.pem"))
	for _, r := range requests {
		name := path.Join(r.OutDir, r.Name+".pem")
		old, err := pki.Read(p.Path(name))
		isNew := errors.Is(err, fs.ErrNotExist) || h.ID == p.replaced
		nodeIsNew := h.ID == p.replaced || !exists(p.Path(r.OutDir, ConfigFile))
		lacksName := !isNew && p.VIP != "" && r.Name == h.ID && !slices.Contains(old.Hosts, p.vip().String())
		switch expires := needsRenewal(old, ca); {
		case err != nil && !isNew:
			return err
		case !isNew && !lacksName && !expires:
			continue
		case !canIssue && (isNew && nodeIsNew || lacksName):
			return fmt.Errorf("%s needs a certificate: put ca.key and ca.pem back into %s", r.Name, p.dir)
		case !canIssue:
			p.Warnings = append(p.Warnings, fmt.Sprintf(
				"%s is missing or expires soon: put ca.key back into %s, and run init again",
				p.Path(name), p.dir,
			))
			continue
		case !isNew:
			p.retire(name, "renewed")
			p.retire(strings.TrimSuffix(name, "pem")+"key", "renewed")
		}
		r.Role = auth.Node
		r.ValidFor = year
		r.OutDir = p.Path(r.OutDir)
		r.Replace = true
		p.certificates = append(p.certificates, r)
	}
	return nil
}
