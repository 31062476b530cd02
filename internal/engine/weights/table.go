// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"encoding/json"
	"maps"
	"sync"
	"sync/atomic"
)

// maxGreeting is the size of the longest text that a Table reads.
const maxGreeting = 256 << 10

// Table is what a node knows about the weights of all servers. Nodes tell each other theirs in their
// greetings, so it needs neither the log nor a quorum. The zero value is empty. It is safe for concurrent
// use.
type Table struct {
	groups  atomic.Pointer[map[string]Group]
	changes atomic.Uint64

	// mu guards nodes.
	mu    sync.Mutex
	nodes map[string]greeting
}

// greeting is what a node has last said.
type greeting struct {
	// process identifies the node's process.
	process string
	// text is servers as JSON.
	text string
	// servers has the identities by group.
	servers map[string]Identity
}

// Group returns what is known about a group. It does not block.
func (t *Table) Group(name string) Group {
	if groups := t.groups.Load(); groups != nil {
		return (*groups)[name]
	}
	return Group{}
}

// Changes grows whenever the table has changed.
func (t *Table) Changes() uint64 { return t.changes.Load() }

// Set records the identity of a local server.
func (t *Table) Set(self, group string, id Identity) {
	t.mu.Lock()
	defer t.mu.Unlock()
	servers := map[string]Identity{}
	maps.Copy(servers, t.nodes[self].servers)
	servers[group] = id
	text, _ := json.Marshal(servers) // it has only strings
	t.store(self, greeting{text: string(text), servers: servers})
}

// Greeting returns what a node tells the others.
func (t *Table) Greeting(self string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.nodes[self].text
}

// Learn records the Greeting of another node's process. Not all greetings have a text, so an empty one
// counts only from a new process, which may be of a release that knows no identities.
func (t *Table) Learn(node, process, text string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	known := t.nodes[node]
	if text == "" && (known.text == "" || known.process == process) {
		return
	}
	next := greeting{process: process, text: text, servers: known.servers}
	if text != known.text {
		next.servers = parseGreeting(text)
	}
	t.store(node, next)
}

// parseGreeting returns nil for a text that is malformed or too large.
func parseGreeting(text string) (servers map[string]Identity) {
	if len(text) > maxGreeting || json.Unmarshal([]byte(text), &servers) != nil {
		return nil
	}
	maps.DeleteFunc(servers, func(_ string, id Identity) bool { return len(id) > MaxModels })
	return servers
}

// Forget removes a node.
func (t *Table) Forget(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.nodes, node)
	t.publish()
}

// store needs mu.
func (t *Table) store(node string, next greeting) {
	if t.nodes == nil {
		t.nodes = map[string]greeting{}
	}
	changed := t.nodes[node].text != next.text
	t.nodes[node] = next
	if changed {
		t.publish()
	}
}

// publish compares the servers again. It needs mu.
func (t *Table) publish() {
	byGroup := map[string]map[string]Identity{}
	for node, said := range t.nodes {
		for group, id := range said.servers {
			if len(id) == 0 {
				continue
			}
			if byGroup[group] == nil {
				byGroup[group] = map[string]Identity{}
			}
			byGroup[group][node] = id
		}
	}
	groups := map[string]Group{}
	for name, servers := range byGroup {
		groups[name] = NewGroup(servers)
	}
	t.groups.Store(&groups)
	t.changes.Add(1)
}
