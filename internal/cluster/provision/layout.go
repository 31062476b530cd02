// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/process/container"
	"github.com/hastate/hastate/internal/servers"
)

// A node's ports are these plus its slot. Slot 0 is the host's own node.
const (
	grpcPorts, httpPorts, serverPorts, gatePorts = 7001, 7101, 7301, 8443
	maxSlot                                      = 98
	maxVoters                                    = 5
	// Each slot also has a range for the ports that its server derives.
	rendezvousPorts, rendezvousRange = 20000, 32
)

// stateVersion is the format of stateFile. That of release 0.3.0 has no version, and is Settings.
const stateVersion = 2

// state is what later runs need, so that a change in the file moves nothing else.
type state struct {
	Version int `yaml:"version"`
	// Revision is 0 in the state of release 0.4.0, which ignores this field.
	Revision int `yaml:"revision,omitempty"`
	// Recipient is the public key of the backup identity.
	Recipient string `yaml:"backup_recipient,omitempty"`
	// KeyFiles are the contents of the clients' key files, which the operator may move away.
	KeyFiles map[string]string     `yaml:"key_files,omitempty"`
	Hosts    map[string]hostRecord `yaml:"hosts"`
	// History has the IDs of this directory's revision, and of those that it descends from.
	History     []string    `yaml:"history,flow,omitempty"`
	Unconfirmed unconfirmed `yaml:"unconfirmed,omitempty"`
	// Formed is set once "hactl apply" has seen the cluster.
	Formed bool `yaml:"formed,omitempty"`
}

type hostRecord struct {
	Host  `yaml:",inline"`
	Voter bool `yaml:"voter"`
	// Join and BootstrapExpect are fixed when the host is added.
	Join            []string `yaml:"join,flow"`
	BootstrapExpect int      `yaml:"bootstrap_expect,omitempty"`
	// Verbatim is a command of release 0.3.0, which gets no further flags until it changes.
	Verbatim []string                `yaml:"verbatim,flow,omitempty"`
	LastSlot int                     `yaml:"last_slot,omitempty"`
	Servers  map[string]serverRecord `yaml:"servers,omitempty"`
	// Files are as they were generated, without the operator's edits.
	Files map[string]string `yaml:"files"`
}

type serverRecord struct {
	Group string `yaml:"group"`
	Slot  int    `yaml:"slot"`
	// Released is a command of release 0.4.0, which keeps its retired flag until it changes.
	Released []string `yaml:"released,flow,omitempty"`
}

// server is one model server.
type server struct {
	// Model has this server's own Command, Env and Target.
	Model
	serverRecord
	// Name is that of its unit and its directory, unless its slot is 0.
	Name   string
	Remote bool

	gpus      string
	served    string
	port      int
	kind      servers.Init
	run       *container.Run
	added     []string
	notes     []string
	commandAt position
	targetAt  position
	// spareAt is nil unless the server is a spare.
	spareAt *position
}

// placedHost is a host with its servers.
type placedHost struct {
	hostRecord
	servers []*server
}

// route is one of the gate's routes.
type route struct {
	Name   string
	Served string
	Group  string
	Model
}

// layout is where everything in a file runs.
type layout struct {
	File
	root   position
	groups []string
	hosts  []*placedHost
	routes []route
}

// newLayout places the hosts and servers of a file, and keeps what earlier runs have decided.
func newLayout(name string, text []byte, before state) (l *layout, err error) {
	l = &layout{}
	l.File, l.root, err = parseFile(name, text)
	if err != nil {
		return nil, err
	}
	l.groups = l.File.groups(l.root)
	if err := l.placeHosts(before); err != nil {
		return nil, err
	}
	for _, group := range l.groups {
		if err := l.placeModel(group); err != nil {
			return nil, err
		}
	}
	// The first matching route wins, so exact names come first, then the longest patterns.
	rank := func(r route) int {
		if strings.HasSuffix(r.Name, "*") {
			return maxFileBytes - len(r.Name)
		}
		return 0
	}
	slices.SortStableFunc(l.routes, func(a, b route) int { return rank(a) - rank(b) })
	ids := map[string]bool{}
	for _, h := range l.hosts {
		ids[h.ID] = true
	}
	for _, h := range l.hosts {
		for _, other := range l.hosts {
			if input.Loopback(h.Address) && input.Loopback(other.Address) && h.hasNewServer() {
				h.LastSlot = max(h.LastSlot, other.LastSlot) // they are one machine, so their servers share its ports
			}
		}
		if err := cmp.Or(h.checkSpares(), h.assignPorts(ids)); err != nil {
			return nil, err
		}
	}
	return l, nil
}

func (l *layout) host(text string) *placedHost {
	h, _ := parseHost(text)
	if i := slices.IndexFunc(l.hosts, func(o *placedHost) bool { return o.ID == h.ID }); i >= 0 {
		return l.hosts[i]
	}
	return nil
}

func (l *layout) placeHosts(before state) error {
	for i, text := range slices.Concat(l.Hosts, l.Witness) {
		h, err := parseHost(text)
		at := l.root.key("hosts").item(i)
		h.Witness = i >= len(l.Hosts)
		if h.Witness {
			at = l.root.key("witness").item(i - len(l.Hosts))
		}
		switch {
		case err != nil:
			return at.errorf("%w", err)
		case l.host(text) != nil:
			return at.errorf("host %s is listed twice", h.Address)
		case h.Address == l.vip().String():
			return l.root.key("vip").errorf("%s is a host's own address: use a free one", l.VIP)
		}
		l.hosts = append(l.hosts, &placedHost{hostRecord: before.Hosts[h.ID]})
		l.hosts[i].Host = h
	}
	// Voters stay. A free vote goes to a witness, then to a new host, which needs no promotion.
	rank := func(h *placedHost) int {
		return slices.Index([]bool{h.Voter, h.Witness, h.Join == nil, true}, true)
	}
	var join []string
	for i, h := range slices.SortedStableFunc(slices.Values(l.hosts), func(a, b *placedHost) int {
		return rank(a) - rank(b)
	}) {
		h.Voter = h.Voter || i < maxVoters
		if h.Voter {
			join = append(join, h.endpoint(grpcPorts))
		}
	}
	slices.Sort(join)
	for _, h := range l.hosts {
		if h.Join == nil {
			h.Join = join
		}
		if h.Voter && before.Hosts == nil {
			h.BootstrapExpect = len(join)
		}
	}
	return nil
}

// placeModel adds a model's routes and servers.
func (l *layout) placeModel(group string) error {
	m := l.Models[group]
	at := l.root.key("models").key(group)
	served, err := l.addRoutes(group, at)
	if err != nil {
		return err
	}
	hosts := l.hosts[:len(l.Hosts)]
	overrides := map[*placedHost]string{}
	if len(m.Hosts) > 0 {
		hosts = nil
	}
	for i, text := range m.Hosts {
		if h := l.host(text); h == nil || h.Witness && len(m.URLs) == 0 || slices.Contains(hosts, h) {
			return at.key("hosts").item(i).errorf("%s is not in the hosts at the top of the file, or is listed twice",
				text)
		}
		hosts = append(hosts, l.host(text))
	}
	spares, err := l.spareHosts(m, at.key("spares"))
	if err != nil {
		return err
	}
	for _, text := range slices.Sorted(maps.Keys(m.PerHost)) {
		if h := l.host(text); !slices.Contains(hosts, h) && spares[h] == "" || overrides[h] != "" {
			return at.key("per_host").key(text).errorf("it is not one of this model's hosts, or is listed twice")
		}
		overrides[l.host(text)] = text
	}
	base := server{Model: m, serverRecord: serverRecord{Group: group}, served: served}
	if len(m.URLs) > 0 {
		placeURLs(base, hosts, at)
		return nil
	}
	for _, h := range hosts {
		h.placeReplicas(base, overrides[h], at, "")
	}
	for h, key := range spares {
		h.placeReplicas(base, overrides[h], at, key)
	}
	return nil
}

// addRoutes returns the name that the model's servers get, or "" if they get the client's.
func (l *layout) addRoutes(group string, at position) (served string, err error) {
	m := l.Models[group]
	names := m.Names
	if len(names) == 0 && group == hastate.DefaultGroup {
		names = []string{"*"}
	} else {
		if len(names) == 0 {
			names = []string{group}
		}
		served = cmp.Or(m.Model, m.commandName(), m.baseName(append(slices.Clone(names), group, group+"-base")...))
	}
	if rolloutPlaceholder.MatchString(served) ||
		served != "" && (!modelName.MatchString(served) || strings.Contains(served, "*")) {
		return "", at.errorf("the server's name for the model is %q: use a fixed name without spaces", served)
	}
	for i, name := range names {
		bare := strings.TrimSuffix(name, ":latest")
		j := slices.IndexFunc(l.routes, func(r route) bool { return strings.TrimSuffix(r.Name, ":latest") == bare })
		if j >= 0 {
			return "", at.key("names").item(i).errorf("%q is already a name of the model %s", name, l.routes[j].Group)
		}
		l.routes = append(l.routes, route{Name: name, Served: served, Group: group, Model: m})
	}
	return served, nil
}

var notInName = regexp.MustCompile(`[^A-Za-z0-9]+`)

// placeReplicas names a server after its GPUs, so that it stays the same when another one is
// removed. With a key of Spares, it places those instead.
func (h *placedHost) placeReplicas(base server, override string, at position, spares string) {
	p := base.on(override)
	own := at.key("per_host").key(override)
	kind := "-gpu"
	if spares != "" {
		p.GPUs = base.Spares[spares]
		p.Replicas = 0
		kind = "-spare"
		base.spareAt = new(at.key("spares").key(spares))
	}
	base.commandAt, base.targetAt = at.key("command"), at.key("target")
	if own.key("command").node != nil {
		base.commandAt = own.key("command")
	}
	if own.key("target").node != nil {
		base.targetAt = own.key("target")
	}
	for i := range max(1, p.Replicas, len(p.GPUs)) {
		s := base
		s.Name = s.Group + "-" + strconv.Itoa(i+1)
		s.Command = p.Command
		s.Env = maps.Clone(p.Env)
		s.Target = p.Target
		if len(p.GPUs) > 0 {
			s.gpus = slices.Sorted(slices.Values(p.GPUs))[i]
			first, _, _ := strings.Cut(strings.TrimPrefix(s.gpus, "GPU"), ",")
			s.Name = s.Group + kind + first[:min(len(first), len("MIG-01234567"))]
		}
		h.servers = append(h.servers, &s)
	}
}

// placeURLs gives each existing server a node: where it has one, on its own host, or else on the
// host that watches the fewest.
func placeURLs(base server, hosts []*placedHost, at position) {
	for i, text := range base.URLs {
		s := base
		s.Target, s.Remote, s.commandAt, s.targetAt = text, true, at.key("urls").item(i), at.key("urls").item(i)
		u, err := url.Parse(servers.Target(s.Preset, text))
		if err != nil {
			u = &url.URL{} // checkTarget reports it
		}
		s.Name = s.Group + "-" + strings.Trim(notInName.ReplaceAllString(u.Host, "-"), "-")
		rank := func(h *placedHost) (watched int) {
			names := map[string]bool{}
			for name, record := range h.Servers {
				names[name] = record.Group == s.Group
			}
			for _, other := range h.servers {
				names[other.Name] = other.Group == s.Group
			}
			for _, inGroup := range names {
				watched += map[bool]int{true: 1}[inGroup]
			}
			return maxSlot*2*
				slices.Index([]bool{names[s.Name], strings.EqualFold(h.Address, u.Hostname()), true}, true) +
				watched
		}
		h := slices.MinFunc(hosts, func(a, b *placedHost) int { return rank(a) - rank(b) })
		h.servers = append(h.servers, &s)
	}
}

// hasNewServer reports whether a server needs a port. One that is given by its URL has its own.
func (h *placedHost) hasNewServer() bool {
	return slices.ContainsFunc(h.servers, func(s *server) bool {
		_, known := h.Servers[s.Name]
		return !known && !s.Remote
	})
}

// assignPorts gives each server a slot, and completes it. A new server gets the slot after the
// last one given out, so it never meets a member that is still being removed.
func (h *placedHost) assignPorts(ids map[string]bool) error {
	before := h.Servers
	taken := map[int]bool{}
	h.Servers = map[string]serverRecord{}
	for _, record := range before {
		taken[record.Slot] = true
	}
	ports := map[int]string{grpcPorts: "hanode", httpPorts: "hanode", gatePorts: "hanode"}
	for _, s := range h.servers {
		// As in release 0.3.0, the first server of the default group runs in the host's own node.
		s.Slot = before[s.Name].Slot
		if s.Group == hastate.DefaultGroup && !s.Remote && h.ownServer() == s {
			s.Slot = 0
			h.Servers[s.Name] = s.serverRecord
			continue
		}
		for tries := 0; s.Slot == 0; tries++ {
			if tries == maxSlot {
				return s.commandAt.errorf("host %s would have more than %d servers", h.Address, maxSlot)
			}
			h.LastSlot = h.LastSlot%maxSlot + 1
			if !taken[h.LastSlot] {
				s.Slot = h.LastSlot
				taken[h.LastSlot] = true
			}
		}
		id := strings.ToLower(h.nodeID(s.Name))
		if ids[id] || len(id) > hastate.MaxNameBytes {
			return s.commandAt.errorf(
				"the node ID %s is not unique, or is longer than %d bytes: list each server once, or rename the model",
				id, hastate.MaxNameBytes,
			)
		}
		ids[id] = true
		h.Servers[s.Name] = s.serverRecord
		ports[grpcPorts+s.Slot] = "hanode"
		ports[httpPorts+s.Slot] = "hanode"
		ports[gatePorts+s.Slot] = "hanode"
	}
	for _, s := range h.servers {
		s.Released = before[s.Name].Released
		if err := s.complete(s.Slot == 0 && s.served == "" && slices.Equal(s.Command, h.Verbatim)); err != nil {
			return err
		}
		h.Servers[s.Name] = s.serverRecord
		if s.Remote {
			continue
		}
		user := ports[s.port]
		if user != "" && s.bridged() {
			return s.commandAt.errorf(
				"on %s, %s already has the port %d: remove -p, and init gives each container its own",
				h.Address, user, s.port,
			)
		}
		if user != "" {
			return s.commandAt.errorf("on %s, %s already has the port %d: write {port} in place of the server's port",
				h.Address, user, s.port)
		}
		ports[s.port] = s.Name
		if s.run != nil && len(s.run.Values("--name")) > 0 {
			name := "container " + s.run.Values("--name")[0] + " on " + h.ID
			if ids[name] {
				return s.commandAt.errorf("several servers would have the %s: remove --name", name)
			}
			ids[name] = true
		}
	}
	return nil
}

// ownServer returns the server that runs in the host's own node, or nil.
func (h *placedHost) ownServer() *server {
	i := slices.IndexFunc(h.servers, func(s *server) bool {
		return s.Group == hastate.DefaultGroup && !s.Remote && s.spareAt == nil
	})
	if i >= 0 {
		return h.servers[i]
	}
	return nil
}

func (h Host) nodeID(server string) string { return h.ID + "-" + server }

func (h Host) endpoint(port int) string { return net.JoinHostPort(h.Address, strconv.Itoa(port)) }

// warnings returns those about the whole layout.
func (l *layout) warnings() (warnings []string) {
	hostsOf := map[string][]string{}
	voters := 0
	for _, h := range l.hosts {
		if h.Voter {
			voters++
		}
		for _, s := range h.servers {
			hostsOf[s.Group] = slices.Compact(append(hostsOf[s.Group], h.Address))
			for _, warning := range slices.Concat(
				s.warnings(),
				s.gpuWarnings(h.servers),
				s.spareWarnings(h.servers),
				s.portWarnings(h.servers),
			) {
				if len(l.groups) > 1 {
					warning = "model " + s.Group + ": " + warning
				}
				if !slices.Contains(warnings, warning) {
					warnings = append(warnings, warning)
				}
			}
		}
	}
	if voters < 3 || len(l.Hosts) < 2 {
		return append(warnings,
			"this cluster cannot survive the loss of a host: "+
				"that takes two --hosts, and a third one or a --witness for the quorum")
	}
	for _, group := range l.groups {
		if len(hostsOf[group]) == 1 {
			warnings = append(warnings, fmt.Sprintf(
				"model %s runs only on %s, and cannot survive the loss of that host",
				group, hostsOf[group][0],
			))
		}
	}
	return warnings
}
