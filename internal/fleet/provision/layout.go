// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// maxVoters is how many hosts get a vote. The others are replicas.
const maxVoters = 5

// layout says where everything in a file runs.
type layout struct {
	File
	// root is the position of the whole file.
	root position
	// groups are the keys of Models, in the order of the file.
	groups []string
	// hosts has File.Hosts and then File.Witness, in the order of the file.
	hosts []*placedHost
	// routes are in the order in which a gate tries them.
	routes []route
	// settings are those of the blocks gate, instance and node.
	settings fileSettings
}

// placedHost is a host with its servers. Its record starts as that of the last run, and becomes
// that of this run.
type placedHost struct {
	hostRecord
	servers []*server
	// vipInterface is the value under the host's key in File.PerHost, or "".
	vipInterface string
}

// route is one of the gate's routes.
type route struct {
	// Name is the model name that clients send, or a pattern that ends in *.
	Name string
	// Served is the name that the servers get. If it is empty, they get the client's.
	Served string
	Group  string
	Model
}

// setByFlags is the file name of a layout whose values come from flags, so that errors name those.
const setByFlags = ""

// newLayout places the hosts and servers of a file, and keeps what earlier runs have decided.
// fileName is for errors, and may be setByFlags.
func newLayout(fileName string, text []byte, before state) (*layout, error) {
	file, root, err := parseFile(fileName, text)
	if err != nil {
		return nil, err
	}
	l := &layout{File: file, root: root, groups: file.groups(root)}

	if err := l.placeHosts(before); err != nil {
		return nil, err
	}
	l.assignVotes(before)
	for _, group := range l.groups {
		if err := l.placeModel(group); err != nil {
			return nil, err
		}
	}
	slices.SortStableFunc(l.routes, func(a, b route) int { return a.rank() - b.rank() })
	if err := l.completeServers(); err != nil {
		return nil, err
	}
	if err := l.readSettings(); err != nil {
		return nil, err
	}
	return l, nil
}

// rank orders routes. The first match wins, so exact names come first, then the longest patterns.
func (r route) rank() int {
	if strings.HasSuffix(r.Name, "*") {
		return maxFileBytes - len(r.Name) // no name is as long as the file, so this is above 0
	}
	return 0
}

// host returns the host that a name or an address stands for in any spelling, or nil.
func (l *layout) host(text string) *placedHost {
	wanted, _ := parseHost(text) // an invalid one has no ID, so it matches no host
	for _, host := range l.hosts {
		if host.ID == wanted.ID {
			return host
		}
	}
	return nil
}

// placeHosts fills l.hosts.
func (l *layout) placeHosts(before state) error {
	for i, text := range slices.Concat(l.Hosts, l.Witness) {
		witness := i >= len(l.Hosts)
		at := l.root.key("hosts").item(i)
		if witness {
			at = l.root.key("witness").item(i - len(l.Hosts))
		}

		host, err := parseHost(text)
		switch {
		case err != nil:
			return at.errorf("%w", err)
		case l.host(text) != nil:
			return at.errorf("host %s is listed twice", host.Address)
		case host.Address == l.vip().String():
			return l.root.key("vip").errorf("%s is a host's own address: use a free one", l.VIP)
		}

		record := before.Hosts[host.ID]
		record.Host = host
		record.Witness = witness
		l.hosts = append(l.hosts, &placedHost{hostRecord: record})
	}
	return nil
}

// assignVotes chooses the voters, and tells each new host how to find them.
func (l *layout) assignVotes(before state) {
	candidates := slices.Clone(l.hosts)
	slices.SortStableFunc(candidates, func(a, b *placedHost) int { return a.voteRank() - b.voteRank() })

	var voters []string
	for i, host := range candidates {
		if i < maxVoters {
			host.Voter = true
		}
		if host.Voter {
			voters = append(voters, host.Endpoint())
		}
	}
	slices.Sort(voters)

	firstRun := before.isEmpty() || before.refounds
	for _, host := range l.hosts {
		if host.Join == nil { // the host is new
			host.Join = voters
		}
		if host.Voter && firstRun {
			host.BootstrapExpect = len(voters)
		}
		// A founder that lost its disk would form a second cluster beside the voters added since.
		isOutgrown := host.BootstrapExpect > 0 && 2*host.BootstrapExpect <= len(voters)
		if isOutgrown && before.Formed {
			host.BootstrapExpect = 0
			host.Join = voters
		}
	}
}

// voteRank orders the candidates for a vote, lowest first. Voters keep theirs. A free vote goes to
// a witness, and then to a new host, which needs no promotion.
func (h *placedHost) voteRank() int {
	isNew := h.Join == nil
	switch {
	case h.Voter:
		return 0
	case h.Witness:
		return 1
	case isNew:
		return 2
	}
	return 3
}

// placeModel adds a model's routes and servers.
func (l *layout) placeModel(group string) error {
	model := l.Models[group]
	at := l.root.key("models").key(group)
	served, err := l.addRoutes(group, at)
	if err != nil {
		return err
	}

	// Find the hosts that hosts, spares and per_host name. The two maps have each host's key as it
	// is spelled in the file.
	hosts, err := l.modelHosts(model, at.key("hosts"))
	if err != nil {
		return err
	}
	sets, err := l.acrossHosts(model, at.key("across"))
	if err != nil {
		return err
	}
	if len(sets) > 0 {
		hosts = slices.Concat(sets...)
	}
	spareKeys, err := l.spareHosts(model, at.key("spares"))
	if err != nil {
		return err
	}
	overrideKeys := map[*placedHost]string{}
	for _, key := range slices.Sorted(maps.Keys(model.PerHost)) {
		host := l.host(key)
		runsModel := slices.Contains(hosts, host) || spareKeys[host] != ""
		if !runsModel || overrideKeys[host] != "" {
			return at.key("per_host").key(key).errorf("it is not one of this model's hosts, or is listed twice")
		}
		overrideKeys[host] = key
	}

	// Each server starts as a copy of base.
	base := server{Model: model, Group: group, served: served}
	if len(model.URLs) > 0 {
		placeURLs(base, hosts, at.key("urls"))
		return nil
	}
	onHost := func(host *placedHost) server { return base.withOverrides(overrideKeys[host], at) }
	for _, set := range sets {
		if err := placeRanks(set, onHost, at.key("across")); err != nil {
			return err
		}
	}
	if len(sets) > 0 {
		return nil
	}
	for _, host := range hosts {
		host.placeReplicas(onHost(host))
	}
	for host, key := range spareKeys {
		spare := base.withOverrides(overrideKeys[host], at)
		// There is one spare for each item of its GPUs, whatever the model has elsewhere.
		spare.GPUs = model.Spares[key]
		spare.Replicas = 0
		spare.spareAt = new(at.key("spares").key(key))
		host.placeReplicas(spare)
	}
	return nil
}

// modelHosts returns the hosts that a model lists, or by default all except the witnesses.
func (l *layout) modelHosts(model Model, at position) (hosts []*placedHost, err error) {
	if len(model.Hosts) == 0 {
		return l.hosts[:len(l.Hosts)], nil
	}
	for i, text := range model.Hosts {
		host := l.host(text)
		// A witness runs no server, but it may watch servers that run elsewhere.
		usable := host != nil && (!host.Witness || len(model.URLs) > 0)
		if !usable || slices.Contains(hosts, host) {
			return nil, at.item(i).errorf("%s is not in the hosts at the top of the file, or is listed twice", text)
		}
		hosts = append(hosts, host)
	}
	return hosts, nil
}

// addRoutes adds a route for each of a model's names. It returns the name that the model's servers
// get, or "" if they get the client's.
func (l *layout) addRoutes(group string, at position) (served string, err error) {
	model := l.Models[group]
	names, served := model.routeNames(group)
	isFixedName := modelName.MatchString(served) &&
		!strings.Contains(served, "*") &&
		!rolloutPlaceholder.MatchString(served)
	if served != "" && !isFixedName {
		return "", at.errorf("the server's name for the model is %q: use a fixed name without spaces", served)
	}

	for i, name := range names {
		for _, other := range l.routes {
			// A name means the same with and without Ollama's default tag.
			if strings.TrimSuffix(other.Name, ":latest") == strings.TrimSuffix(name, ":latest") {
				return "", at.key("names").item(i).errorf("%q is already a name of the model %s", name, other.Group)
			}
		}
		l.routes = append(l.routes, route{Name: name, Served: served, Group: group, Model: model})
	}
	return served, nil
}

// withOverrides returns a copy of a server with the values under one key of PerHost. hostKey is ""
// for a host without overrides. at is the position of the model.
func (s *server) withOverrides(hostKey string, at position) server {
	placement := s.placementOn(hostKey)
	result := *s
	result.Command = placement.Command
	result.Env = placement.Env
	result.GPUs = placement.GPUs
	result.Replicas = placement.Replicas
	result.Target = placement.Target

	// An error points to the override if there is one.
	positionOf := func(key string) position {
		if override := at.key("per_host").key(hostKey).key(key); override.present() {
			return override
		}
		return at.key(key)
	}
	result.commandAt = positionOf("command")
	result.targetAt = positionOf("target")
	return result
}

// placeReplicas adds a copy of base for each item of its GPUs, or for each of its replicas. With
// neither, it adds one.
func (h *placedHost) placeReplicas(base server) {
	gpuSets := slices.Sorted(slices.Values(base.GPUs))
	for i := range max(1, base.Replicas, len(gpuSets)) {
		replica := base
		replica.Env = maps.Clone(base.Env)
		replica.Name = base.Group + "-" + strconv.Itoa(i+1)
		if len(gpuSets) > 0 {
			replica.gpus = gpuSets[i]
			replica.Name = replica.nameAfterGPU()
		}
		h.servers = append(h.servers, &replica)
	}
}

// nameAfterGPU names a server after its first GPU, so that it keeps its name when another server is
// removed. A UUID is shortened.
func (s *server) nameAfterGPU() string {
	gpu, _, _ := strings.Cut(strings.TrimPrefix(s.gpus, "GPU"), ",")
	gpu = gpu[:min(len(gpu), len("MIG-01234567"))]
	if s.isSpare() {
		return s.Group + "-spare" + gpu
	}
	return s.Group + "-gpu" + gpu
}

var notInName = regexp.MustCompile(`[^A-Za-z0-9]+`)

// placeURLs chooses a host to watch each server that already runs. at is the position of the URLs.
func placeURLs(base server, hosts []*placedHost, at position) {
	for i, text := range base.URLs {
		target, err := url.Parse(base.targetURL(text))
		if err != nil {
			target = &url.URL{} // checkTarget reports it
		}

		remote := base
		remote.Name = base.Group + "-" + strings.Trim(notInName.ReplaceAllString(target.Host, "-"), "-")
		remote.Target = text
		remote.Remote = true
		remote.commandAt = at.item(i)
		remote.targetAt = at.item(i)

		best := slices.MinFunc(hosts, func(a, b *placedHost) int {
			return cmp.Compare(a.watchRank(&remote, target.Hostname()), b.watchRank(&remote, target.Hostname()))
		})
		best.servers = append(best.servers, &remote)
	}
}

// watchRank orders the hosts that could watch a remote server. The host that already does comes
// first, then the host that the server runs on, and then the one that watches the fewest servers of
// the same group.
func (h *placedHost) watchRank(remote *server, hostname string) int {
	// Count the servers of the last run, and those that this run has placed so far.
	groupOf := map[string]string{}
	for name, record := range h.Servers {
		groupOf[name] = record.Group
	}
	for _, placed := range h.servers {
		groupOf[placed.Name] = placed.Group
	}
	watched := 0
	for _, group := range groupOf {
		if group == remote.Group {
			watched++
		}
	}

	const tier = 2 * maxSlot // it outweighs the count
	switch {
	case groupOf[remote.Name] == remote.Group:
		return watched
	case strings.EqualFold(h.Address, hostname):
		return tier + watched
	}
	return 2*tier + watched
}
