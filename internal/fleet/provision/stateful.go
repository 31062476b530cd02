// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"path"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/state/serverenv"
)

// Kind returns what the server's node calls its preset.
func (s *server) Kind() string {
	if s.Preset == presetStateful {
		return adapter.KindGRPC
	}
	return s.Preset
}

// normalizeStateful applies what the preset implies: its standbys refuse requests.
func (m *Model) normalizeStateful(at position) error {
	if m.Preset != presetStateful {
		return nil
	}
	if !m.hasCommand() || len(m.Across) > 0 {
		return at.key("preset").errorf("stateful is for a server that hanode starts on one host: " +
			"give it a command, without urls or across")
	}
	m.SinglePrimary = true
	return nil
}

// completeStateful gives a server with the Go or Python package its port, and the host's network,
// on whose loopback it meets its node.
func (s *server) completeStateful() (err error) {
	if s.Preset != presetStateful {
		return nil
	}
	if s.Target == "" && CommandPort([]string{s.line()}) == "" {
		s.Target = "http://127.0.0.1:" + portsOfSlot(s.Slot).first
	}
	if !s.bridged() {
		return nil
	}
	if s.container.Values("--network", "--net", "-p", "--publish") != nil {
		return s.commandAt.errorf(
			"a stateful server needs the host's network: remove --network and -p, and init adds --network host")
	}
	s.addContainerOptions("--network", "host")
	s.container, err = container.Parse(s.Command)
	return err
}

// addModelVariable puts the version of a server of kind grpc into its command. As with any
// placeholder, its node then restarts it with the version that the group wants.
func (s *server) addModelVariable() {
	if s.Kind() != adapter.KindGRPC || s.Version == "" || len(s.Command) == 0 {
		return
	}
	rest := s.Command
	if len(rest) > 1 && path.Base(rest[0]) == "env" && !strings.HasPrefix(rest[1], "-") {
		rest = rest[1:]
	}
	s.Command = slices.Concat([]string{"env", serverenv.Model + "={name}:{version}"}, rest)
}
