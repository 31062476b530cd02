// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/kinds"
)

const acrossExample = "as in across: [[10.0.0.1, 10.0.0.2], [10.0.0.3, 10.0.0.4]]"

// hostSets has one item for each server across hosts, with that server's hosts in the order of their
// ranks.
type hostSets [][]string

// DecodeForm implements input.SeveralForms. A plain list of hosts is one server.
func (h *hostSets) DecodeForm(node *yaml.Node, decode func(*yaml.Node, any)) error {
	if node.Kind != yaml.SequenceNode {
		return fmt.Errorf("expected a list of hosts for each server, %s", acrossExample)
	}
	isList := func(item *yaml.Node) bool {
		return item.Kind == yaml.SequenceNode || item.Alias != nil && item.Alias.Kind == yaml.SequenceNode
	}
	if len(node.Content) > 0 && !slices.ContainsFunc(node.Content, isList) {
		*h = hostSets{nil}
		decode(node, &(*h)[0])
		return nil
	}
	decode(node, (*[][]string)(h))
	return nil
}

// rank is a server's place in a server across hosts.
type rank struct {
	// Number is 0 for the head.
	Number int
	Host   Host
	// set has all ranks, in order.
	set []*server
}

// checkAcross refuses the keys that contradict across.
func (m *Model) checkAcross(at position) error {
	switch {
	case !at.key("across").present():
		return nil
	case len(m.Across) == 0:
		return at.key("across").errorf("the list is empty: list the hosts of each server, %s", acrossExample)
	case len(m.Hosts) > 0:
		return at.key("hosts").errorf("across already names the model's hosts: remove one of the two")
	case len(m.URLs) > 0:
		return at.key("urls").errorf("these servers already run: remove across, and list only their heads")
	case len(m.Spares) > 0:
		return at.key("spares").errorf("a server across hosts cannot be a spare: remove spares")
	}
	return nil
}

// acrossHosts returns the hosts of each of a model's servers across hosts.
func (l *layout) acrossHosts(model Model, at position) (sets [][]*placedHost, err error) {
	var used []*placedHost
	for i, names := range model.Across {
		if len(names) < 2 {
			return nil, at.item(i).errorf("a server across hosts needs at least two, %s", acrossExample)
		}
		for _, name := range names {
			host := l.host(name)
			switch {
			case host == nil:
				return nil, at.item(i).errorf("%s is not in the hosts at the top of the file", name)
			case host.Witness:
				return nil, at.item(i).errorf("%s is a witness, which runs no model server: move it to hosts", name)
			case slices.Contains(used, host):
				return nil, at.item(i).errorf("%s is listed twice", name)
			}
			used = append(used, host)
		}
		sets = append(sets, used[len(used)-len(names):])
	}
	return sets, nil
}

// placeRanks adds one server across hosts. onHost returns the model as it is on a host.
func placeRanks(hosts []*placedHost, onHost func(*placedHost) server, at position) error {
	set := make([]*server, len(hosts))
	for i, host := range hosts {
		base := onHost(host)
		switch {
		case len(base.Command) == 0:
			return base.commandAt.errorf("it is missing, and across is only for a server that hanode starts")
		case len(base.GPUs) > 1 || base.Replicas > 1:
			return at.errorf("each host runs one rank: remove replicas, and join its GPUs, as in gpus: [0+1]")
		}
		host.placeReplicas(base)
		s := host.servers[len(host.servers)-1]
		s.rank = &rank{Number: i, Host: host.Host, set: set}
		set[i] = s
		if i == 0 {
			continue
		}

		head := onHost(hosts[0])
		isCopy := base.line() == head.line() && !strings.Contains(base.line(), "{rank}")
		if isCopy && !s.takesRankFlags() {
			return s.commandAt.errorf("init cannot add rank flags to this command, so each host would run the whole " +
				"model: put {rank}, {ranks}, {head} and {head_port} into it, or into a variable in env")
		}
		ofGPUs := strings.TrimPrefix(s.Name, s.Group)
		s.Name = fmt.Sprintf("%s-rank%d%s", s.Group, i, strings.TrimSuffix(ofGPUs, "-1"))
	}
	return nil
}

// IsWorker reports whether the server is a rank that its head starts.
func (s *server) IsWorker() bool { return s.rank != nil && s.rank.Number > 0 }

// Workers returns the further ranks of a head, and nil for any other server.
func (s *server) Workers() []*server {
	if s.rank == nil || s.IsWorker() {
		return nil
	}
	return s.rank.set[1:]
}

// Head returns the rank 0 of a rank's server.
func (s *server) Head() *server { return s.rank.set[0] }

// RankHost returns the address of a rank's host.
func (s *server) RankHost() string { return s.rank.Host.Address }

// RankNodeID returns the ID of a rank's node.
func (s *server) RankNodeID() string { return s.rank.Host.nodeID(s.Name) }

// VariableNames returns the sorted keys of Env.
func (s *server) VariableNames() []string { return slices.Sorted(maps.Keys(s.Env)) }

// PinnedCommand returns the command with the file's version, for the checks on a worker's host.
func (s *server) PinnedCommand() (command []string) {
	name, version, _ := strings.Cut(s.Version, ":")
	for _, word := range s.Command {
		command = append(command, strings.NewReplacer("{name}", name, "{version}", version).Replace(word))
	}
	return command
}

// rankPlaceholders returns the placeholders of a rank, each followed by its value.
func (s *server) rankPlaceholders() []string {
	if s.rank == nil {
		return nil
	}
	head := s.Head().RankHost()
	port := strconv.Itoa(s.headPort())
	return []string{
		"{head}:{head_port}", net.JoinHostPort(head, port),
		"{head}", head,
		"{head_port}", port,
		"{rank}", strconv.Itoa(s.rank.Number),
		"{ranks}", strconv.Itoa(len(s.rank.set)),
	}
}

// headPort returns {head_port}, the first of the ports on which a server's ranks meet.
func (s *server) headPort() int { return rendezvousBasePort + rendezvousPortsPerSlot*s.Head().Slot }

// takesRankFlags reports whether init tells the server its rank. It may be called before complete.
func (s *server) takesRankFlags() bool {
	known := *s
	known.kind = kinds.Of(s.Preset).Init
	known.container, _ = container.Parse(s.Command) // complete reports an error
	return known.kind.Ranks.RankFlag != "" && known.isDirect() && !s.Verbatim
}

// joinHostNetwork gives a rank's container the host's network, because the ranks connect to each
// other on ports that they choose themselves.
func (s *server) joinHostNetwork() (err error) {
	if s.rank == nil || !s.bridged() {
		return nil
	}
	if s.container.Values("--network", "--net", "-p", "--publish") != nil {
		return s.commandAt.errorf(
			"ranks need the host's network: remove --network and -p, and init adds --network host",
		)
	}
	s.addContainerOptions("--network", "host")
	s.container, err = container.Parse(s.Command)
	return err
}

// addRankFlags tells a rank of a known server where the others are, unless its command does.
func (s *server) addRankFlags() error {
	if s.rank == nil || !s.takesRankFlags() {
		return nil
	}
	ranks := s.kind.Ranks
	given := s.flagValue(ranks.RankFlag)
	onlyForWorkers := slices.ContainsFunc(ranks.WorkerFlags, func(flag string) bool { return s.hasAnyFlag(flag) })
	switch count := s.flagValue("--nnodes"); {
	case given != "" && given != strconv.Itoa(s.rank.Number), onlyForWorkers && !s.IsWorker():
		return s.commandAt.errorf("%s runs rank %d: remove %s, which init adds for each host", s.RankHost(),
			s.rank.Number, strings.Join(append([]string{ranks.RankFlag}, ranks.WorkerFlags...), " and "))
	case count != "" && count != strconv.Itoa(len(s.rank.set)):
		return s.commandAt.errorf("it has --nnodes %s, but across lists %d hosts: remove that flag", count,
			len(s.rank.set))
	case ranks.UnfitLauncher != "" && s.launches(ranks.UnfitLauncher):
		return s.commandAt.errorf("%s cannot run as a worker: use '%s'", ranks.UnfitLauncher, s.kind.Launchers[0])
	case s.flagValue("--distributed-executor-backend") == "ray":
		return s.commandAt.errorf("across does not start a Ray cluster: remove --distributed-executor-backend")
	}

	for flagAndValue := range slices.Chunk(ranks.Flags, 2) {
		if !s.hasAnyFlag(flagAndValue[0]) {
			s.addFlags(flagAndValue[0], s.placeholders().Replace(flagAndValue[1]))
		}
	}
	if s.IsWorker() && !onlyForWorkers {
		s.addFlags(ranks.WorkerFlags...)
	}
	if s.IsWorker() && ranks.HeadOnlyFlag != "" && s.hasAnyFlag(ranks.HeadOnlyFlag) {
		s.addFlags(ranks.HeadOnlyFlag, "0") // the last one counts
	}
	// The server would announce the address of the default route, which the others may not reach.
	isIP := net.ParseIP(s.RankHost()) != nil
	if isIP && !strings.Contains(s.line(), ranks.AddressVariable+"=") {
		s.Env[ranks.AddressVariable] = s.RankHost()
	}
	return nil
}

// checkRankAddresses refuses an address that was written for one host, and that others get too. Their
// ranks would never meet, or would call the head of another server.
func (l *layout) checkRankAddresses() error {
	heads := map[string]*server{}
	announcers := map[string]*placedHost{}
	for _, host := range l.hosts {
		for _, s := range host.servers {
			if s.rank == nil || !s.takesRankFlags() {
				continue
			}
			ranks := s.kind.Ranks
			address := hostOf(s.flagValue(ranks.HeadFlag))
			named := l.host(address)
			other := heads[s.Group+" "+address]
			if named != nil && named.ID != s.Head().rank.Host.ID || other != nil && other != s.Head() {
				return s.commandAt.errorf("%s %s is not the head of %s, which is %s: "+
					"remove that flag, or give each server its own under per_host",
					ranks.HeadFlag, address, host.Address, s.Head().RankHost())
			}
			heads[s.Group+" "+address] = s.Head()

			own := regexp.MustCompile(`\b` + ranks.AddressVariable + `=([\da-fA-F.:]+)(?: |$)`).
				FindStringSubmatch(s.line())
			if own == nil {
				continue
			}
			if first := announcers[own[1]]; first != nil && first != host {
				return s.commandAt.errorf("%s and %s both have %s=%s: remove it, or give each its own under per_host",
					first.Address, host.Address, ranks.AddressVariable, own[1])
			}
			announcers[own[1]] = host
		}
	}
	return nil
}

// flagValue is settingValue for a flag that may be written with _ in place of -.
func (s *server) flagValue(flag string) string {
	if value := s.settingValue(flag); value != "" {
		return value
	}
	return s.settingValue("--" + strings.ReplaceAll(flag[2:], "-", "_"))
}

// rankSign matches what only a rank of a server across hosts has in its line.
var rankSign = regexp.MustCompile(`--nnodes[= ](?:[2-9]|1\d)|--node[-_]rank[= ][1-9]|\{(?:ranks?|head|head_port)\}`)

// checkRankPorts refuses a rank unless the file says that nobody else can reach its ports. hastate
// cannot close them: a rank chooses them at each start, and shares its unit with its node, which any
// operator and application gate must reach.
func (s *server) checkRankPorts() error {
	isRank := s.rank != nil || rankSign.MatchString(s.line())
	if !isRank || s.TrustedNetwork {
		return nil
	}
	return s.commandAt.errorf("its ranks open ports without authentication, so whoever reaches them can run code " +
		"on their hosts: have a firewall close all ports but hastate's and ssh to other machines, " +
		`then add "trusted_network: true" to the model`)
}

// vllmRankSign matches more of that, which means something else to other programs.
var vllmRankSign = regexp.MustCompile(`--headless\b| -n [2-9] | -r [1-9]\b`)

// rankWarnings warns of a rank that the file describes as a whole server.
func (s *server) rankWarnings() []string {
	sign := rankSign.FindString(s.line())
	if sign == "" && len(s.kind.Ranks.WorkerFlags) > 0 {
		sign = vllmRankSign.FindString(s.line())
	}
	if s.rank != nil || sign == "" {
		return nil
	}
	flag := strings.FieldsFunc(sign, func(r rune) bool { return r == ' ' || r == '=' })[0]
	return []string{fmt.Sprintf("the command has %s, but each host counts as a whole server, and is restarted alone: "+
		"list the hosts of one server in across, %s", flag, acrossExample)}
}
