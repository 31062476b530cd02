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
// does, and fills p.Hosts and p.Outcome. It continues after an error, to report all of them.
func (p *Plan) compare() error {
	if _, ok := p.writes[FleetFile]; ok {
		p.note(FleetFile, "written")
	}
	p.findDeadGroups()
	p.findLeavingHosts()

	var errs []error
	ranks := map[string]installRank{}
	for _, host := range p.layout.hosts {
		operationsBefore := p.countOperations()
		before := p.addHost(host)
		ranks[host.ID] = p.compareServers(host, before)
		p.compareVirtualAddress(host, before)

		errs = append(errs, p.compareFiles(host, before), p.planNodeCertificates(host))

		// The operator may also have replaced a certificate or the CA.
		if p.countOperations() > operationsBefore {
			p.Install = append(p.Install, host.Host)
		} else if p.changedByHand(host.Host) {
			p.Install = append(p.Install, host.Host)
			p.note(host.ID, "changed since the last run")
		}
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
			if host.Servers[name].Slot > 0 {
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
		if _, stays := host.Servers[name]; stays {
			continue
		}
		loses = true
		if before.Servers[name].Slot > 0 {
			p.retire(path.Join(host.ID, name), "removed server")
		}
	}
	return rankOf(gains, loses)
}

// describeAsNew says where a new server listens, and which flags its command has gained.
func (s *server) describeAsNew() string {
	target, _ := url.Parse(s.Target) // checkTarget has parsed it
	text := fmt.Sprintf("new server %s at %s", s.Name, target.Redacted())
	if len(s.addedFlags) > 0 {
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

// compareFiles plans the writes of a host's generated files.
func (p *Plan) compareFiles(host *placedHost, before hostRecord) error {
	// An envFile that the operator has added is now in FleetFile, or refuseEdits would have failed.
	if _, generated := host.Files[envFile]; !generated && host.ID != p.replaced && p.has(host.ID, envFile) {
		host.Files[envFile] = ""
	}

	for _, name := range slices.Sorted(maps.Keys(host.Files)) {
		target := path.Join(host.ID, name)
		data, err := os.ReadFile(p.Path(target))
		switch {
		case errors.Is(err, fs.ErrNotExist), host.ID == p.replaced: // that host's files move away
			p.planMissingFile(host, name, before)
		case err != nil:
			return err
		case !slices.Equal(splitLines(string(data)), splitLines(host.Files[name])):
			p.writes[target] = host.Files[name]
			if name != ServersFile { // compareServers describes its changes
				p.note(target, describeChange(name, splitLines(string(data)), splitLines(host.Files[name]))...)
			}
		}
	}
	return nil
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
