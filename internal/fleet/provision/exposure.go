// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
)

const loopback = "127.0.0.1"

// AllowExposedAdvice ends an error about a server that listens beyond loopback.
const AllowExposedAdvice = `add "allow_exposed: true" to the model if a firewall closes the port`

// hostArgument matches a flag or a variable that sets a server's listen address, even inside a
// shell command. Its first group is the name with its separator, and its second the address.
var hostArgument = regexp.MustCompile(`(?:^|\s)` +
	`((?:--host|--hostname|--http-address|--grpc-address)[= ]|(?:OLLAMA|LLAMA_ARG|MLSERVER|UVICORN)_HOST=)` +
	`["']?(?:https?://)?([^\s"']*)`)

// wildcardAddress matches a port on all interfaces, as in gunicorn's --bind 0.0.0.0:8000. Its first
// group is the address, and its second the port.
var wildcardAddress = regexp.MustCompile(`[\s="']((?:0\.0\.0\.0|\[::\])?:(\d+))`)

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

// unsetLoopbackSettings returns the flags and variables without which a server in the host's network
// listens on all interfaces, and that its line lacks.
func (s *server) unsetLoopbackSettings() []string {
	settings := slices.Clone(s.kind.LoopbackSettings)
	// Images also open the servers that listen on loopback by default.
	switch {
	case len(s.Command) == 0 || s.bridged():
		return nil
	case s.container == nil || len(settings) > 0:
	case s.kind.AddressVariable != "":
		settings = []string{s.kind.AddressVariable}
	case len(s.kind.Launchers) > 0:
		settings = []string{"--host"}
	}
	return slices.DeleteFunc(settings, func(setting string) bool {
		hasEquivalent := setting == "--host" && hostArgument.MatchString(s.line())
		return hasEquivalent || s.settingValue(setting) != ""
	})
}

func isFlag(setting string) bool { return strings.HasPrefix(setting, "-") }

// showsFlags reports whether the command is that of a known server, with all of its flags.
func (s *server) showsFlags() bool {
	runsProgram := s.kind.Program != "" && s.launches(s.kind.Program)
	return (s.isDirect() || runsProgram) && !s.hasAnyFlag("--config")
}

// bindToLoopback adds the settings that keep a known server from listening on all interfaces.
func (s *server) bindToLoopback() {
	// A server whose port and name init sets is moved to loopback even with allow_exposed.
	isArranged := s.takesFlags() && !s.KeepsAddress
	if s.Verbatim || s.AllowExposed && !isArranged {
		return
	}
	for _, setting := range s.unsetLoopbackSettings() {
		switch {
		case !isFlag(setting): // a variable passes through a script
			s.Env[setting] = loopback
		case s.showsFlags():
			s.addFlags(setting, loopback)
		default:
			continue
		}
		s.boundBy = append(s.boundBy, setting)
	}
}

// checkExposure refuses a command that certainly lets clients bypass the gate. "hactl apply" finds
// the others, once they listen.
func (s *server) checkExposure() error {
	if s.AllowExposed || s.IsWorker() {
		return nil
	}
	// Inside a container, the server must listen on all interfaces. Only what is published matters.
	if s.bridged() {
		return s.checkPublishedPorts()
	}

	for _, match := range hostArgument.FindAllStringSubmatch(s.line(), -1) {
		if s.isPublic(hostOf(match[2])) {
			return s.refuseExposure(fmt.Sprintf("with %q", match[1]+match[2]), "use "+loopback)
		}
	}
	for _, match := range wildcardAddress.FindAllStringSubmatch(s.line(), -1) {
		if match[2] == strconv.Itoa(s.port) {
			return s.refuseExposure(fmt.Sprintf("with %q", match[1]), "use "+loopback)
		}
	}
	if unset := s.unsetLoopbackSettings(); len(unset) > 0 && s.showsFlags() {
		return s.refuseExposure("by default", describeBinding(unset))
	}
	return nil
}

// isPublic reports whether the host in a server's flag makes it listen beyond loopback. In a program
// of the operator's own, a particular address may be that of another service.
func (s *server) isPublic(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip.IsUnspecified() || ip != nil && !ip.IsLoopback() && !s.isOwn()
}

// checkPublishedPorts refuses a container that publishes a port beyond loopback.
func (s *server) checkPublishedPorts() error {
	for _, mapping := range s.portMappings() {
		if !input.Loopback(mapping.address) {
			return s.refuseExposure(fmt.Sprintf(`with "-p %s"`, mapping.text), "remove it, begin it with "+loopback)
		}
	}
	options := s.Command[:len(s.Command)-len(s.container.Args)]
	if hasFlag(options, "-P") || hasFlag(options, "--publish-all") {
		return s.refuseExposure("with --publish-all", "remove it")
	}
	return nil
}

func (s *server) refuseExposure(cause, repair string) error {
	advice := AllowExposedAdvice
	if s.commandAt.file == setByFlags {
		advice = "add --allow-exposed-server if a firewall closes the port"
	}
	return s.commandAt.errorf("%s the server listens beyond loopback, so clients can bypass the gate and its keys: "+
		"%s, or %s", cause, repair, advice)
}

// describeBinding tells the operator to give loopback to some flags, or to a variable.
func describeBinding(settings []string) string {
	if !isFlag(settings[0]) {
		return fmt.Sprintf(`add "%s: %s" to env`, settings[0], loopback)
	}
	return fmt.Sprintf(`add "%s %s" to the command`, strings.Join(settings, " "+loopback+" "), loopback)
}

// exposureWarning returns a warning if a script, an image or a file decides where a known server
// listens, or "". With verbatim, the operator has confirmed that.
func (s *server) exposureWarning() string {
	unset := s.unsetLoopbackSettings()
	if len(unset) == 0 || s.Verbatim || s.AllowExposed {
		return ""
	}
	return fmt.Sprintf("init cannot see where the server listens, and without %s %s 'hactl apply' will fail: %s",
		strings.Join(unset, " and "), loopback, confirmAdvice)
}

// hostOf returns the host of an address that may have a port.
func hostOf(address string) string {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return strings.Trim(address, "[]")
	}
	return host
}
