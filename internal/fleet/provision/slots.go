// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
)

// The ports of a node and of its model server are these plus the node's slot. Slot 0 is the host's
// own node.
const (
	grpcBasePort   = 7001
	httpBasePort   = 7101
	serverBasePort = 7301
	secondBasePort = 7401
	thirdBasePort  = 7501
	gateBasePort   = 8443
	maxSlot        = 98
)

// Each slot also has a range for the further ports that its server derives from a first one.
const (
	rendezvousBasePort     = 20000
	rendezvousPortsPerSlot = 32
)

// completeServers gives each server its slot, and then its port and its final command.
func (l *layout) completeServers() error {
	nodeIDs := map[string]bool{}
	for _, host := range l.hosts {
		nodeIDs[host.ID] = true
	}
	for _, host := range l.hosts {
		if input.Loopback(host.Address) && host.needsNewPort() {
			l.skipLoopbackSlots(host)
		}
		if err := host.checkSpares(); err != nil {
			return err
		}
		if err := host.assignSlots(nodeIDs); err != nil {
			return err
		}
	}
	// A worker's command has a port of its head's slot.
	for _, host := range l.hosts {
		l.markSharedMachine(host)
		if err := host.completeCommands(); err != nil {
			return err
		}
	}
	l.addParallelSettings()
	return l.checkRankAddresses()
}

// markSharedMachine sets sharesMachine in a host's servers. All hosts on loopback are one machine.
func (l *layout) markSharedMachine(host *placedHost) {
	serversOfPreset := map[string]int{}
	for _, other := range l.hosts {
		sameMachine := other == host || input.Loopback(other.Address) && input.Loopback(host.Address)
		for _, s := range other.servers {
			if sameMachine && !s.Remote {
				serversOfPreset[s.Preset]++
			}
		}
	}
	for _, s := range host.servers {
		s.sharesMachine = serversOfPreset[s.Preset] > 1
	}
}

// needsNewPort reports whether the host has a new server that is not remote.
func (h *placedHost) needsNewPort() bool {
	return slices.ContainsFunc(h.servers, func(s *server) bool {
		return h.Servers[s.Name].Slot == 0 && !s.Remote
	})
}

// skipLoopbackSlots moves a host's LastSlot past the slots of all hosts on loopback. Those hosts
// are one machine, so their servers share its ports.
func (l *layout) skipLoopbackSlots(host *placedHost) {
	for _, other := range l.hosts {
		if input.Loopback(other.Address) {
			host.LastSlot = max(host.LastSlot, other.LastSlot)
		}
	}
}

// assignSlots gives each server the slot that it had, or a new one. It adds the IDs of the servers'
// nodes to nodeIDs, and refuses one that is already there.
func (h *placedHost) assignSlots(nodeIDs map[string]bool) error {
	taken := map[int]bool{}
	for _, record := range h.Servers {
		taken[record.Slot] = true
	}

	for _, s := range h.servers {
		s.Slot = h.Servers[s.Name].Slot
		if s.Slot == 0 { // the server is new, or leaves the host's own node
			slot, ok := h.nextFreeSlot(taken)
			if !ok {
				return s.commandAt.errorf("host %s would have more than %d servers", h.Address, maxSlot)
			}
			s.Slot = slot
			taken[slot] = true
		}

		id := strings.ToLower(h.nodeID(s.Name))
		if nodeIDs[id] || len(id) > hastate.MaxNameBytes {
			return s.commandAt.errorf(
				"the node ID %s is not unique, or is longer than %d bytes: list each server once, or rename the model",
				id, hastate.MaxNameBytes)
		}
		nodeIDs[id] = true
	}
	return nil
}

// nextFreeSlot advances LastSlot to a slot that is not taken. It does not take the lowest free one,
// so that a new server never gets the ports of a member that is still being removed.
func (h *placedHost) nextFreeSlot(taken map[int]bool) (slot int, ok bool) {
	for range maxSlot {
		h.LastSlot = h.LastSlot%maxSlot + 1 // 1 follows maxSlot
		if !taken[h.LastSlot] {
			return h.LastSlot, true
		}
	}
	return 0, false
}

// completeCommands completes each server's command, and replaces the host's records of its servers.
// It refuses a port or a container name that is used twice.
func (h *placedHost) completeCommands() error {
	before := h.Servers
	h.Servers = map[string]serverRecord{}
	portUsers := h.nodePorts()
	containerNames := map[string]bool{}

	for _, s := range h.servers {
		record, known := before[s.Name]
		s.isNew = record.Slot == 0
		s.KeepsAddress = record.KeepsAddress || known && record.Slot == 0
		s.Kept = record.Kept
		s.HasSlotPorts = record.HasSlotPorts
		if err := s.complete(); err != nil {
			return err
		}
		h.Servers[s.Name] = s.serverRecord
		if s.Remote || s.IsWorker() && s.port == 0 {
			continue
		}

		if user := portUsers[s.port]; user != "" {
			advice := "write {port} in place of the server's port"
			if s.bridged() {
				advice = "remove -p, and init gives each container its own"
			}
			return s.commandAt.errorf("on %s, %s already has the port %d: %s", h.Address, user, s.port, advice)
		}
		portUsers[s.port] = s.Name

		if s.container != nil && len(s.container.Values("--name")) > 0 {
			name := s.container.Values("--name")[0]
			if containerNames[name] {
				return s.commandAt.errorf("several servers would have the container %s on %s: remove --name",
					name, h.ID)
			}
			containerNames[name] = true
		}
	}
	return nil
}

// nodePorts returns the ports of the host's nodes, each with the name of the program that uses it.
func (h *placedHost) nodePorts() map[int]string {
	slots := []int{0}
	for _, s := range h.servers {
		slots = append(slots, s.Slot)
	}
	users := map[int]string{}
	for _, slot := range slots {
		users[grpcBasePort+slot] = "hanode"
		users[httpBasePort+slot] = "hanode"
		users[gateBasePort+slot] = "hanode"
	}
	return users
}
