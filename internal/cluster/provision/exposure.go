// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"net"
	"regexp"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
)

// hostArgument matches the flags and variables that set a server's listen address, also inside a
// shell command.
var hostArgument = regexp.MustCompile(`(?:^|\s)((?:--host|--hostname|--http-address|--grpc-address)[= ]|(?:OLLAMA|` +
	`LLAMA_ARG|MLSERVER)_HOST=)["']?(?:https?://)?([^\s"']*)`)

// portMapping is the value of a container's --publish.
type portMapping struct{ text, address, outer, inner string }

var publishArgument = regexp.MustCompile(`^(?:(?:\[?(.*?)\]?:)?([^:]*):)?([^:/]*)(?:/\w+)?$`)

func (s *server) published() (list []portMapping) {
	for _, value := range s.run.Values("-p", "--publish") {
		if m := publishArgument.FindStringSubmatch(value); m != nil {
			list = append(list, portMapping{value, m[1], m[2], m[3]})
		}
	}
	return list
}

// exposure says how the server's command lets clients bypass the gate, or is empty.
func (s *server) exposure() string {
	const bypass = "so clients can bypass the gate and its keys"
	if s.bridged() { // inside the container, the server must listen on all interfaces
		for _, p := range s.published() {
			if !input.Loopback(p.address) {
				return fmt.Sprintf(
					"with \"-p %s\" the server listens beyond loopback, %s: remove it, or begin it with 127.0.0.1",
					p.text, bypass,
				)
			}
		}
		options := s.Command[:len(s.Command)-len(s.run.Args)]
		if hasFlag(options, "-P") || hasFlag(options, "--publish-all") {
			return "with --publish-all the server listens beyond loopback, " + bypass + ": remove it"
		}
		return ""
	}
	line := s.line()
	flag := s.kind.LoopbackFlag
	if s.run != nil { // images make their servers listen on all interfaces
		flag = cmp.Or(flag, s.kind.AddressVariable, "--host")
	}
	closed := len(s.Command) == 0 || flag == ""
	for _, m := range hostArgument.FindAllStringSubmatch(line, -1) {
		host, _, err := net.SplitHostPort(m[2])
		if err != nil {
			host = strings.Trim(m[2], "[]")
		}
		if !input.Loopback(host) {
			return fmt.Sprintf("with %q the server listens beyond loopback, %s: use 127.0.0.1", m[1]+m[2], bypass)
		}
		closed = closed || strings.TrimRight(m[1], "= ") == flag
	}
	switch hidden := s.run == nil && s.hidesFlags(); {
	case closed || hidden && s.Verbatim:
		return ""
	case hidden:
		return fmt.Sprintf("init cannot see where the server listens, "+
			"and without %s 127.0.0.1 clients can bypass the gate and its keys: %s",
			flag, confirmAdvice)
	}
	return fmt.Sprintf("the server listens on all interfaces by default, %s: add %s 127.0.0.1 to its command",
		bypass, flag)
}
