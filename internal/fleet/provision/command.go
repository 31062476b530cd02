// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"maps"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/preset"
)

var (
	// imagePortVariable matches how TGI's image is told its port.
	imagePortVariable = regexp.MustCompile(`(?:^|[ =])PORT=(\d+)`)
	// rolloutPlaceholder matches what hanode replaces with the group's model.
	rolloutPlaceholder = regexp.MustCompile(`\{(?:name|version|digest)\}`)
)

// complete derives the server's target, and the rest of its command and environment.
func (s *server) complete() (err error) {
	s.writtenCommand = s.Command
	s.kind = kinds.Of(s.Preset).Init
	if err := s.checkCommand(); err != nil {
		return err
	}

	if err := s.checkCertificateUse(); err != nil {
		return err
	}

	// Later steps need to know where the operator has put placeholders.
	asWritten := s.line()
	slot := portsOfSlot(s.Slot)
	s.fillPlaceholders()
	s.container, err = container.Parse(s.Command)
	if err != nil {
		return s.commandAt.errorf("%w", err)
	}

	if err := s.joinHostNetwork(); err != nil {
		return err
	}
	if err := s.completeStateful(); err != nil {
		return err
	}
	if err := s.addRankFlags(); err != nil {
		return err
	}
	if err := s.selectGPUs(asWritten); err != nil {
		return err
	}
	s.HasSlotPorts = s.acceptsPortSettings() && (s.HasSlotPorts || s.needsSlotPorts(asWritten))
	if s.HasSlotPorts && !s.bridged() {
		s.moveToSlotPorts(asWritten, slot)
	}
	if s.Target == "" {
		s.Target = "http://127.0.0.1:" + s.choosePort(asWritten, slot.first)
	}
	s.bindToLoopback()
	// A container gets only the variables that its options name.
	if s.container != nil {
		for _, name := range slices.Sorted(maps.Keys(s.Env)) {
			s.addContainerOptions("-e", name)
		}
	}
	if s.takesFlags() {
		s.addServerFlags()
	}
	s.addKeptFlags()

	if err := s.checkContainerAddress(); err != nil {
		return err
	}
	// A worker need not listen.
	if err := s.checkTarget(); err != nil && !s.IsWorker() {
		return err
	}
	s.findFurtherPorts(asWritten, slot)
	s.addModelVariable()
	return nil
}

// checkCommand refuses a command that cannot work as it is written.
func (s *server) checkCommand() error {
	if len(s.Command) == 0 {
		if s.gpus != "" || len(s.Env) > 0 {
			return s.commandAt.errorf("it is missing, and gpus and env are only for a server that hanode starts")
		}
		return nil
	}

	program := path.Base(s.Command[0])
	switch {
	case rolloutPlaceholder.MatchString(strings.Join(s.Command, " ")) && s.Version == "":
		return s.commandAt.errorf("{name}, {version} and {digest} need the model that it starts with: "+
			"describe it in %s, with version: NAME:VERSION", FleetFile)
	case strings.Contains(s.line(), "{gpu}") && s.gpus == "":
		return s.commandAt.errorf("{gpu} needs gpus")
	case program == "sudo" || program == "doas":
		return s.commandAt.errorf("remove %s: the service cannot become another user, "+
			"and 'hanode install' gives it access to GPUs, Docker and Podman", s.Command[0])
	}
	return nil
}

// placeholders replaces the ports' placeholders, those of a rank, {gpu} and {certs}.
// Without GPUs, {gpu} stays.
func (s *server) placeholders() *strings.Replacer {
	slot := portsOfSlot(s.Slot)
	return strings.NewReplacer(append(s.rankPlaceholders(),
		"{port}", slot.first,
		"{port2}", slot.second,
		"{port3}", slot.third,
		"{gpu}", cmp.Or(s.gpus, "{gpu}"),
		certsPlaceholder, path.Join(installDir, s.Name),
	)...)
}

// fillPlaceholders replaces the placeholders in the command and in the variables.
func (s *server) fillPlaceholders() {
	placeholders := s.placeholders()
	s.Command = s.commandWithRuntimeGPUs() // it is a copy, because other servers share the original
	for i, word := range s.Command {
		s.Command[i] = placeholders.Replace(word)
	}
	for name, value := range s.Env {
		s.Env[name] = placeholders.Replace(value)
	}
}

// addFlags appends words to the command.
func (s *server) addFlags(words ...string) {
	s.Command = slices.Concat(s.Command, words)
	s.addedFlags = append(s.addedFlags, words...)
	if s.container != nil {
		s.container.Args = slices.Concat(s.container.Args, words)
	}
}

// addContainerOptions adds options of "docker run" or "podman run". They go before the image, and
// before a -- that precedes it.
func (s *server) addContainerOptions(words ...string) {
	index := len(s.Command) - len(s.container.Args) - 1 // the image precedes its arguments
	if s.Command[index-1] == "--" {
		index--
	}
	s.Command = slices.Concat(s.Command[:index], words, s.Command[index:])
}

// choosePort returns the port on which the host reaches the server, or "" if that is not known. If
// the command names no port, it tries to make the server use slotPort. asWritten is the server's
// line before its placeholders were filled in.
func (s *server) choosePort(asWritten, slotPort string) string {
	namedPort := cmp.Or(CommandPort([]string{s.line()}), s.settingPort(s.kind.Ports.HTTP))
	serverPort := cmp.Or(namedPort, s.defaultPort())
	hasAddressVariable := s.kind.AddressVariable != ""

	switch {
	case s.bridged():
		return s.publishPort(slotPort, serverPort)
	case strings.Contains(asWritten, "{port}"):
		return slotPort
	case namedPort != "" || s.KeepsAddress || len(s.Command) == 0:
		// Keep a port that the operator has chosen, or that of a server that hanode does not start.
		return serverPort
	case s.takesFlags():
		s.addFlags("--port", slotPort)
		return slotPort
	case hasAddressVariable && !strings.Contains(s.line(), s.kind.AddressVariable+"="):
		s.Env[s.kind.AddressVariable] = "127.0.0.1:" + slotPort
		return slotPort
	}
	return serverPort
}

// defaultPort returns the port on which the server listens without a flag, or "".
func (s *server) defaultPort() string {
	if s.bridged() && s.kind.ImagePort != "" {
		if match := imagePortVariable.FindStringSubmatch(s.line()); match != nil {
			return match[1]
		}
		return s.kind.ImagePort
	}
	if found, err := preset.Find(s.Preset); err == nil && found.Port != 0 {
		return strconv.Itoa(found.Port)
	}
	return ""
}

// publishPort returns the host's port that leads to containerPort, or else the first that the
// command publishes. If the command publishes none, it adds an option that publishes containerPort
// on slotPort. It returns "" if it does not know containerPort then.
func (s *server) publishPort(slotPort, containerPort string) string {
	mappings := s.portMappings()
	for _, mapping := range mappings {
		if mapping.containerPort == containerPort {
			return mapping.hostPort
		}
	}
	if len(mappings) > 0 {
		return mappings[0].hostPort
	}
	if containerPort == "" {
		return ""
	}
	s.addContainerOptions("-p", "127.0.0.1:"+slotPort+":"+containerPort)
	return slotPort
}

// addServerFlags appends the flags that hastate needs, unless the command has them.
func (s *server) addServerFlags() {
	// The host cannot reach a container's loopback.
	defaultsToLoopback := len(s.kind.LoopbackSettings) == 0
	if s.bridged() && defaultsToLoopback && !hostArgument.MatchString(s.line()) {
		s.addFlags("--host", "0.0.0.0")
	}
	// Give the model the name that requests will have. A router names its models itself.
	if s.needsName() && !s.hasAnyFlag(s.kind.RouterFlags...) {
		s.addFlags(s.kind.NameFlags[0], s.served)
	}
	// Make aborted responses visible to the gate.
	if s.kind.AbortFlag != nil && !s.hasAnyFlag(s.kind.AbortFlag[0]) {
		s.addFlags(s.kind.AbortFlag...)
	}
	// Keep the server's further ports apart from those of its neighbors.
	if s.derivesPorts() {
		port := rendezvousBasePort + rendezvousPortsPerSlot*s.Slot
		s.addFlags(s.kind.RendezvousFlag, "127.0.0.1:"+strconv.Itoa(port))
	}
}

// addKeptFlags appends the kept flags if the rest of the command is unchanged. Otherwise the server
// does without them from now on.
func (s *server) addKeptFlags() {
	flags := s.Kept.Flags
	canAdd := len(flags) > 0 && s.takesFlags() && !s.hasAnyFlag(flags[0])
	if canAdd && slices.Equal(s.Kept.Command, slices.Concat(s.Command, flags)) {
		s.addFlags(flags...)
		return
	}
	s.Kept = keptFlags{}
}

// checkContainerAddress refuses a server that listens on the loopback of its container.
func (s *server) checkContainerAddress() error {
	match := hostArgument.FindStringSubmatch(s.line())
	listensOnLoopback := match != nil && input.Loopback(match[2])
	if s.bridged() && listensOnLoopback {
		return s.commandAt.errorf(
			"a server on the container's own loopback cannot be reached: use 0.0.0.0 there, or --network host")
	}
	return nil
}

// targetURL gives a target or an item of URLs one spelling. A server of the operator's own may be
// written as HOST:PORT.
func (m Model) targetURL(text string) string {
	text = kinds.Target(m.Preset, text)
	if m.isOwn() && !strings.Contains(text, "://") {
		return "http://" + text
	}
	return text
}

// checkTarget validates the target, gives it one spelling, and sets s.port.
func (s *server) checkTarget() error {
	s.Target = strings.TrimSuffix(s.targetURL(s.Target), "/")
	target, err := url.Parse(s.Target)
	if err != nil || !s.isPlainURL(target) {
		example := "127.0.0.1"
		if s.Remote {
			example = "10.0.0.7"
		}
		return s.targetAt.errorf("use a URL such as http://%s:8000, without a user or a path", example)
	}

	// A remote server may be on its scheme's default port.
	if s.Remote && target.Port() == "" {
		defaultPort := ":80"
		if target.Scheme == "https" {
			defaultPort = ":443"
		}
		target.Host = strings.TrimSuffix(target.Host, ":") + defaultPort
		s.Target = target.String()
	}

	if !s.Remote && !input.Loopback(target.Hostname()) {
		return s.targetAt.errorf(
			"it must be on loopback, such as http://127.0.0.1:8000: for a server on another host, use urls in %s",
			FleetFile)
	}
	if target.Port() == "" && s.isOwn() && !s.targetAt.present() {
		return s.commandAt.errorf("the server's port is not known: put {port} into its command, " +
			"as in 'uvicorn app:app --port {port}', or into a variable in env")
	}
	if target.Port() == "" {
		return s.targetAt.errorf(
			"the model server's port is not known: give its URL on loopback here, or put {port} into its command")
	}
	port, err := strconv.ParseUint(target.Port(), 10, 16)
	if err != nil || port == 0 {
		return s.targetAt.errorf("the model server's port is %q: use 1 to 65535", target.Port())
	}
	s.port = int(port)
	return nil
}

// isPlainURL reports whether the parsed target is an HTTP URL with only the parts that this server
// may have. A remote server, and one of the operator's own, may have no path.
func (s *server) isPlainURL(target *url.URL) bool {
	isHTTP := target.Scheme == "http" || target.Scheme == "https"
	hasUserOrQuery := target.User != nil || strings.ContainsAny(s.Target, "?#")
	switch {
	case !isHTTP || target.Hostname() == "" || hasUserOrQuery:
		return false
	case (s.Remote || s.isOwn()) && target.Path != "":
		return false
	}
	return true
}
