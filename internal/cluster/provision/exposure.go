// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"net"
	"regexp"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/servers"
)

// hostArgument matches the flags and variables that set a server's listen address, also inside a shell command.
var hostArgument = regexp.MustCompile(`(?:^|\s)((?:--host|--hostname|--http-address|--grpc-address)[= ]|(?:OLLAMA|LLAMA_ARG|MLSERVER)_HOST=)["']?(?:https?://)?([^\s"']*)`)

// exposure says how the server's command lets clients bypass the gate, or is empty.
func (s Settings) exposure() string {
	const bypass = "so clients can bypass the gate and its keys"
	line, flag := strings.Join(s.Command, " "), servers.Of(s.Preset).Init.LoopbackFlag
	closed := line == "" || flag == ""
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
	if !closed {
		return fmt.Sprintf("the server listens on all interfaces by default, %s: add %s 127.0.0.1 to its command", bypass, flag)
	}
	return ""
}
