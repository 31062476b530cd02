// SPDX-License-Identifier: Apache-2.0

package child

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"slices"
)

// SpareState is what a spare passes to the next process of its node, whether or not its server
// runs. Different releases exchange it as JSON.
type SpareState struct {
	// Server is a digest of how the server is started.
	Server string
	// Memory belongs to the spare's controller.
	Memory json.RawMessage
}

// SpareState returns what a spare has left for the next process, or nil.
func (c *Child) SpareState() *SpareState { return c.spareState.Load() }

// AdoptSpareState takes what SpareState returned in the previous process. Call it before the node
// runs.
func (c *Child) AdoptSpareState(state *SpareState) { c.spareState.Store(state) }

// KeepSpareMemory stores JSON for SpareMemory in the next process.
func (a *attached) KeepSpareMemory(memory []byte) {
	a.child.spareState.Store(&SpareState{Server: a.child.StartDigest(), Memory: memory})
}

// SpareMemory returns what the previous process has kept, or nil. sameServer is set if that process
// started the server in the same way.
func (a *attached) SpareMemory() (memory []byte, sameServer bool) {
	state := a.child.SpareState()
	if state == nil {
		return nil, false
	}
	return state.Memory, state.Server == a.child.StartDigest()
}

// StartDigest identifies the server's command, environment, GPUs and standby mode.
func (c *Child) StartDigest() string {
	if c.IsWorker() { // it runs what its head has sent
		return "worker of " + c.cfg.Head.NodeID
	}
	command := c.cfg.Command
	for _, worker := range c.cfg.Workers {
		command = slices.Concat(command, []string{worker.NodeID}, worker.Command)
	}
	environ := slices.DeleteFunc(os.Environ(), notForServer.MatchString)
	slices.Sort(environ)
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %t", command, environ, c.cfg.SpareGPUs, c.cfg.Cold))
	return hex.EncodeToString(sum[:])
}
