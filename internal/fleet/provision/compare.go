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
)

// compare finds the differences between the directory and the generated files. It plans what Write
// does, and fills p.Hosts and p.Outcome. It continues after an error, to report all conflicts.
func (p *Plan) compare() error {
	if _, ok := p.writes[FleetFile]; ok {
		p.note(FleetFile, "written")
	}
	p.findDeadGroups()
	p.findLeavingHosts()

	var errs []error
	var edited []string
	ranks := map[string]installRank{}
	for _, host := range p.layout.hosts {
		operationsBefore := p.countOperations()
		before := p.addHost(host)
		ranks[host.ID] = p.compareServers(host, before)
		p.compareVirtualAddress(host, before)

		hostEdits, fileErrs := p.compareFiles(host, before)
		edited = append(edited, hostEdits...)
		errs = append(errs, fileErrs...)
		errs = append(errs, p.planNodeCertificates(host))

		// A host needs an install if this run changes its files, or if the operator has.
		if p.countOperations() > operationsBefore {
			p.Install = append(p.Install, host.Host)
		} else if p.changedByHand(host.Host) {
			p.Install = append(p.Install, host.Host)
			p.note(host.ID, "changed since the last run")
		}
	}
	if len(edited) > 0 {
		p.warnf("edits by hand are kept, but new hosts and servers get only what is in %s: %s",
			FleetFile, strings.Join(edited, ", "))
	}

	// These files belong to no host.
	p.planGateCertificate()
	p.planGateMembers()
	p.warnOfGateExpiry()
	p.planAdminCertificate()

	p.orderInstalls(ranks)
	p.findEarlierSteps()
	p.recordUnconfirmed()
	return errors.Join(errs...)
}

// countOperations returns how many things are planned for Write so far.
func (p *Plan) countOperations() int { return len(p.writes) + len(p.moves) + len(p.certificates) }

// findDeadGroups sets p.DeadGroups to the groups that had servers, and are no longer in the file.
func (p *Plan) findDeadGroups() {
	for _, host := range p.before.Hosts {
		for _, s := range host.Servers {
			_, stays := p.Models[s.Group]
			if !stays && !slices.Contains(p.DeadGroups, s.Group) {
				p.DeadGroups = append(p.DeadGroups, s.Group)
			}
		}
	}
	slices.Sort(p.DeadGroups)
}

// findLeavingHosts sets p.Leaving, and retires those hosts' directories.
func (p *Plan) findLeavingHosts() {
	for _, id := range slices.Sorted(maps.Keys(p.before.Hosts)) {
		_, inFile := p.next.Hosts[id]
		if inFile && id != p.replaced {
			continue
		}

		host := p.before.Hosts[id]
		retiredDir := p.retire(id, "removed host")
		leaving := LeavingHost{Host: host.Host, Replaced: id == p.replaced}
		for _, name := range slices.Sorted(maps.Keys(host.Servers)) {
			if host.Servers[name].hasSeparateNode() {
				nodeID := host.nodeID(name)
				leaving.Nodes = append(leaving.Nodes, nodeID)
				leaving.Certificates = append(leaving.Certificates, filepath.Join(retiredDir, name, nodeID+".pem"))
			}
		}
		for _, name := range slices.Sorted(slices.Values(host.serverCertificates())) {
			if p.has(name) {
				leaving.Certificates = append(leaving.Certificates, filepath.Join(retiredDir, name[len(id):]))
			}
		}
		leaving.Nodes = append(leaving.Nodes, id)
		leaving.Certificates = append(leaving.Certificates, filepath.Join(retiredDir, id+".pem"))
		p.Leaving = append(p.Leaving, leaving)

		// The cluster bootstraps only when all of its first voters have started.
		if host.BootstrapExpect > 0 && !leaving.Replaced && !p.before.Formed {
			p.warnf("a cluster that has never started would wait for %s: "+
				"in that case, only 'hactl apply' can start it", host.Address)
		}
	}
}

// addHost adds a host to p.Hosts, and to p.Added or p.Promote if it is new or gets a vote. It
// returns the host's record of the last run, which is empty for a new host.
func (p *Plan) addHost(host *placedHost) hostRecord {
	p.Hosts = append(p.Hosts, host.Host)
	before, known := p.before.Hosts[host.ID]
	if !known || host.ID == p.replaced {
		p.Added = append(p.Added, host.Host)
		return hostRecord{}
	}
	if host.Voter && !before.Voter {
		p.Promote = append(p.Promote, host.Host)
	}
	return before
}

// compareServers notes the servers that a host gains, and retires the directories of those that it
// loses. It returns the host's rank in the order of installs.
func (p *Plan) compareServers(host *placedHost, before hostRecord) installRank {
	gains := false
	if before.isEmpty() {
		gains = true
		p.note(host.ID, "new host")
	}
	for _, s := range host.servers {
		old, known := before.Servers[s.Name]
		if !known || old.Slot != s.Slot {
			gains = true
			p.note(host.ID, s.describeAsNew())
		}
	}

	loses := false
	for _, name := range slices.Sorted(maps.Keys(before.Servers)) {
		hadSeparateNode := before.Servers[name].hasSeparateNode()
		now, stays := host.Servers[name]
		movedToHostNode := stays && hadSeparateNode && now.runsInHostNode()
		if stays && !movedToHostNode {
			continue
		}
		loses = true
		if hadSeparateNode {
			p.retire(path.Join(host.ID, name), "removed server")
		}
	}
	return rankOf(gains, loses)
}

// describeAsNew says where a new server listens, and which flags its command has gained.
func (s *server) describeAsNew() string {
	target, _ := url.Parse(s.Target) // checkTarget has parsed it
	text := fmt.Sprintf("new server %s at %s", s.Name, target.Redacted())
	if s.hasSeparateNode() && len(s.addedFlags) > 0 {
		text += ", with " + strings.Join(s.addedFlags, " ")
	}
	return text
}

// compareVirtualAddress retires a host's KeepalivedFile if the file no longer has a vip.
func (p *Plan) compareVirtualAddress(host *placedHost, before hostRecord) {
	if _, had := before.Files[KeepalivedFile]; !had || p.VIP != "" {
		return
	}
	p.retire(path.Join(host.ID, KeepalivedFile), "removed")
	p.warnf("if you install %s by hand, "+
		"first delete any old copy of its directory there, and run 'systemctl disable --now keepalived'", host.Address)
}

// compareFiles plans the writes of a host's generated files. It returns the places that were edited
// by hand.
func (p *Plan) compareFiles(host *placedHost, before hostRecord) (edited []string, errs []error) {
	for _, name := range slices.Sorted(maps.Keys(host.Files)) {
		editedLine, err := p.compareFile(host, name, before)
		if err != nil {
			errs = append(errs, err)
		}
		if editedLine > 0 {
			edited = append(edited, fmt.Sprintf("%s (line %d)", p.Path(host.ID, name), editedLine))
		}
	}

	// An envFile that was not generated is the operator's own.
	_, generated := host.Files[envFile]
	if !generated && host.ID != p.replaced && p.has(host.ID, envFile) {
		edited = append(edited, p.Path(host.ID, envFile))
	}
	return edited, errs
}

// compareFile plans the write of one generated file, with the operator's edits. It returns the
// number of the first edited line, or 0.
func (p *Plan) compareFile(host *placedHost, name string, before hostRecord) (editedLine int, err error) {
	// A new host takes its client keys from an existing one.
	if name == GateKeysFile && before.isEmpty() {
		if existing := p.firstExistingHost(); existing != nil {
			return p.inheritKeys(host, existing)
		}
	}

	target := path.Join(host.ID, name)
	data, err := os.ReadFile(p.Path(target))
	// The file of a replaced host moves away with its directory.
	if errors.Is(err, fs.ErrNotExist) || host.ID == p.replaced {
		p.planMissingFile(host, name, before)
		return 0, nil
	}
	if err != nil {
		return 0, err
	}

	existing := splitLines(string(data))
	result := merge(name, splitLines(before.Files[name]), existing, splitLines(host.Files[name]))
	if result.conflict {
		return 0, fmt.Errorf("%s: line %d was edited by hand, and this change would lose that: "+
			"put the edit into %s, or move the file away to have it written again",
			p.Path(target), result.editedLine, FleetFile)
	}
	if !slices.Equal(result.lines, existing) {
		p.writes[target] = result.content(host.Files[name])
		if name != ServersFile { // compareServers describes its changes
			p.note(target, describeChange(name, existing, result.lines)...)
		}
	}
	return result.editedLine, nil
}

// planMissingFile plans the write of a generated file that the directory does not have.
func (p *Plan) planMissingFile(host *placedHost, name string, before hostRecord) {
	target := path.Join(host.ID, name)
	p.writes[target] = host.Files[name]

	if lastGenerated, had := before.Files[name]; had {
		change := describeChange(name, splitLines(lastGenerated), splitLines(host.Files[name]))
		p.note(target, append([]string{"written again"}, change...)...)
		return
	}
	// compareServers has already described a new host, and the files of a new server.
	inServerDir := path.Dir(name) != "."
	alreadyDescribed := before.isEmpty() || inServerDir || name == ServersFile
	if !alreadyDescribed {
		p.note(target, "new file")
	}
}

// firstExistingHost returns a host that had files before this run and keeps them, or nil.
func (p *Plan) firstExistingHost() *placedHost {
	for _, host := range p.layout.hosts {
		if host.ID != p.replaced && !p.before.Hosts[host.ID].isEmpty() {
			return host
		}
	}
	return nil
}

// inheritKeys plans a new host's GateKeysFile, with the edits in that of an existing host. Clients
// must be able to use the same keys at each host, including those added by hand. Its results are as
// in compareFile.
func (p *Plan) inheritKeys(host, existing *placedHost) (editedLine int, err error) {
	target := path.Join(host.ID, GateKeysFile)
	generated := host.Files[GateKeysFile]
	data, err := os.ReadFile(p.Path(existing.ID, GateKeysFile))
	if errors.Is(err, fs.ErrNotExist) {
		p.writes[target] = generated
		return 0, nil
	}
	if err != nil {
		return 0, err
	}

	// A conflict is ignored here, because compareFile reports it for the existing host, which fails
	// the run.
	lastGenerated := p.before.Hosts[existing.ID].Files[GateKeysFile]
	result := merge(GateKeysFile, splitLines(lastGenerated), splitLines(string(data)), splitLines(generated))
	p.writes[target] = result.content(generated)
	return result.editedLine, nil
}
