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

const bypassWarning = "so clients can bypass the gate and its keys"

// hostArgument matches a flag or a variable that sets a server's listen address, even inside a
// shell command. Its first group is the name with its separator, and its second the address.
var hostArgument = regexp.MustCompile(`(?:^|\s)` +
	`((?:--host|--hostname|--http-address|--grpc-address)[= ]|(?:OLLAMA|LLAMA_ARG|MLSERVER)_HOST=)` +
	`["']?(?:https?://)?([^\s"']*)`)

// publishArgument matches [[ADDRESS:]HOST_PORT:]CONTAINER_PORT[/PROTOCOL].
var publishArgument = regexp.MustCompile(`^(?:(?:\[?(.*?)\]?:)?([^:]*):)?([^:/]*)(?:/\w+)?$`)

// portMapping is a value of a container's --publish.
type portMapping struct {
	// text is the whole value.
	text          string
	address       string
	hostPort      string
	containerPort string
}

// portMappings returns the ports that the server's container publishes.
func (s *server) portMappings() (mappings []portMapping) {
	for _, value := range s.container.Values("-p", "--publish") {
		match := publishArgument.FindStringSubmatch(value)
		if match == nil {
			continue
		}
		mappings = append(mappings, portMapping{
			text:          value,
			address:       match[1],
			hostPort:      match[2],
			containerPort: match[3],
		})
	}
	return mappings
}

// exposureWarning returns a warning if the server's command lets clients bypass the gate, or "".
func (s *server) exposureWarning() string {
	// Inside a container, the server must listen on all interfaces. Only what is published matters.
	if s.bridged() {
		return s.publishedPortWarning()
	}

	// loopbackFlag is the flag that the command needs to keep the server on loopback. It is empty
	// if the server listens there by default.
	loopbackFlag := s.kind.LoopbackFlag
	if s.container != nil { // images make their servers listen on all interfaces
		loopbackFlag = cmp.Or(loopbackFlag, s.kind.AddressVariable, "--host")
	}

	hasLoopbackFlag := false
	for _, match := range hostArgument.FindAllStringSubmatch(s.line(), -1) {
		flag := match[1]
		address := match[2]
		if !input.Loopback(hostOf(address)) {
			return fmt.Sprintf("with %q the server listens beyond loopback, %s: use 127.0.0.1",
				flag+address, bypassWarning)
		}
		if strings.TrimRight(flag, "= ") == loopbackFlag {
			hasLoopbackFlag = true
		}
	}
	if len(s.Command) == 0 || loopbackFlag == "" || hasLoopbackFlag {
		return ""
	}

	// The command lacks the flag. The server is certainly exposed, unless a script or a file may
	// set it.
	if s.container != nil || !s.hidesFlags() {
		return fmt.Sprintf("the server listens on all interfaces by default, %s: add %s 127.0.0.1 to its command",
			bypassWarning, loopbackFlag)
	}
	// With verbatim, the operator has confirmed the hidden flags.
	if s.Verbatim {
		return ""
	}
	return fmt.Sprintf("init cannot see where the server listens, "+
		"and without %s 127.0.0.1 clients can bypass the gate and its keys: %s", loopbackFlag, confirmAdvice)
}

// publishedPortWarning returns a warning if a container publishes a port beyond loopback, or "".
func (s *server) publishedPortWarning() string {
	for _, mapping := range s.portMappings() {
		if !input.Loopback(mapping.address) {
			return fmt.Sprintf(
				"with \"-p %s\" the server listens beyond loopback, %s: remove it, or begin it with 127.0.0.1",
				mapping.text, bypassWarning)
		}
	}
	options := s.Command[:len(s.Command)-len(s.container.Args)]
	if hasFlag(options, "-P") || hasFlag(options, "--publish-all") {
		return "with --publish-all the server listens beyond loopback, " + bypassWarning + ": remove it"
	}
	return ""
}

// hostOf returns the host of an address that may have a port.
func hostOf(address string) string {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return strings.Trim(address, "[]")
	}
	return host
}
