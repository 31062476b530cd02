// SPDX-License-Identifier: Apache-2.0

package provision

import "slices"

// installRank is a host's place in the order of installs. Servers are added before others are
// removed, and before the gates of other hosts get routes to them.
type installRank int

const (
	gainsServers installRank = iota
	exchangesServers
	keepsServers
	losesServers
)

func rankOf(gains, loses bool) installRank {
	switch {
	case gains && loses:
		return exchangesServers
	case gains:
		return gainsServers
	case loses:
		return losesServers
	}
	return keepsServers
}

// exchangingHosts returns the IDs of the hosts that both gain and lose servers.
func exchangingHosts(hosts []Host, ranks map[string]installRank) (ids []string) {
	for _, host := range hosts {
		if ranks[host.ID] == exchangesServers {
			ids = append(ids, host.ID)
		}
	}
	return ids
}

func sortByRank(hosts []Host, ranks map[string]installRank) {
	slices.SortStableFunc(hosts, func(a, b Host) int { return int(ranks[a.ID] - ranks[b.ID]) })
}

// orderInstalls sorts p.Install by rank. If several hosts replace one model with another, the last
// of them ranks as losing servers. It then keeps the old model until the gates of the other hosts
// no longer route to it.
func (p *Plan) orderInstalls(ranks map[string]installRank) {
	if exchanging := exchangingHosts(p.Install, ranks); len(exchanging) > 1 {
		last := exchanging[len(exchanging)-1]
		ranks[last] = losesServers
	}
	sortByRank(p.Install, ranks)
}

// Order sorts hosts as Outcome.Install is sorted, but by what is installed on all hosts now. Both
// maps are by host ID.
func Order(hosts []Host, differences map[string]Difference, installed map[string]Files) {
	ranks := map[string]installRank{}
	for _, host := range hosts {
		difference := differences[host.ID]
		isNew := len(installed[host.ID]) == 0
		ranks[host.ID] = rankOf(isNew || len(difference.Gained) > 0, len(difference.Lost) > 0)
	}

	// As in orderInstalls, the last host that exchanges servers ranks as losing them, if another
	// host gets the new servers first. An interrupted run may already have installed that other
	// host.
	if exchanging := exchangingHosts(hosts, ranks); len(exchanging) > 0 {
		last := exchanging[len(exchanging)-1]
		if len(exchanging) > 1 || anyInstalled(differences[last].Gained, installed) {
			ranks[last] = losesServers
		}
	}
	sortByRank(hosts, ranks)
}

// anyInstalled reports whether some host has a server with one of these names.
func anyInstalled(serverNames []string, installed map[string]Files) bool {
	for _, files := range installed {
		for _, name := range files.Servers() {
			if slices.Contains(serverNames, name) {
				return true
			}
		}
	}
	return false
}
