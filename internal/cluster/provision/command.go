// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/process/container"
	"github.com/hastate/hastate/internal/servers"
)

var (
	portArgument = regexp.MustCompile(`(?:--port[= ]|--http-port[= ]|LLAMA_ARG_PORT=|OLLAMA_HOST=\S*:)(\d+)`)
	// imagePortVariable is how TGI's image is told its port.
	imagePortVariable = regexp.MustCompile(`(?:^|[ =])PORT=(\d+)`)
	// metricsVariable does what llama.cpp's --metrics does.
	metricsVariable = regexp.MustCompile(`\bLLAMA_ARG_ENDPOINT_METRICS=(?:1|true)\b`)
	// dpAttention matches the flags with which SGLang binds further ports, at fixed offsets from
	// its own.
	dpAttention = regexp.MustCompile(` --(?:enable-dp-attention|attn-dp-size|attention-data-parallel-size)\b`)
	// flagWithValue matches a flag and its value in one word, and shellVariable what a shell would
	// expand.
	flagWithValue = regexp.MustCompile(`^(--?[A-Za-z][\w.-]*) +\S`)
	shellVariable = regexp.MustCompile(`\$\{\w+|^\$[A-Z_]+\b|:\$[A-Z_]+\b`)
	// rolloutPlaceholder matches what hanode replaces with the group's model.
	rolloutPlaceholder = regexp.MustCompile(`\{(?:name|version|digest)\}`)
)

// CommandPort returns the port that a server's command names, or "".
func CommandPort(command []string) string {
	if m := portArgument.FindStringSubmatch(strings.Join(command, " ")); m != nil {
		return m[1]
	}
	return ""
}

// hasFlag compares whole words, also inside a shell command. vLLM accepts _ in place of -.
func hasFlag(command []string, flag string) bool {
	line := strings.NewReplacer("_", "-", "=", " ", ";", " ").Replace(strings.Join(command, " "))
	return slices.Contains(strings.Fields(line), flag)
}

// commandName returns the name that a model's command gives it, or "".
func (m Model) commandName() string {
	for i, word := range m.Command {
		flag, value, joined := strings.Cut(word, "=")
		if !joined && i+1 < len(m.Command) {
			value = m.Command[i+1]
		}
		if slices.Contains(servers.Of(m.Preset).Init.NameFlags, strings.ReplaceAll(flag, "_", "-")) {
			name, _, _ := strings.Cut(value, ",")
			return name
		}
	}
	return ""
}

// adapterName matches the name in a value of vLLM's --lora-modules or SGLang's --lora-paths.
var adapterName = regexp.MustCompile(`^([^={]+)=|"(?:lora_)?name"\s*:\s*"([^"]+)"`)

// adapters returns the names of the LoRA adapters that a model's command loads.
func (m Model) adapters() (names []string) {
	inList := false
	for _, word := range m.Command {
		if strings.HasPrefix(word, "-") {
			var flag string
			flag, word, _ = strings.Cut(word, "=")
			inList = slices.Contains([]string{"--lora-modules", "--lora-paths"}, strings.ReplaceAll(flag, "_", "-"))
		}
		if found := adapterName.FindStringSubmatch(word); inList && found != nil {
			names = append(names, found[1]+found[2])
		}
	}
	return names
}

// baseName returns the first of the names that the server can have for its base model.
func (m Model) baseName(names ...string) string {
	return names[max(0, slices.IndexFunc(names, func(name string) bool {
		return !strings.ContainsAny(name, "*"+servers.Of(m.Preset).Init.NotInName) &&
			!slices.Contains(m.adapters(), name)
	}))]
}

// line is the server's variables and command as one string.
func (s *server) line() string {
	var words []string
	for _, name := range slices.Sorted(maps.Keys(s.Env)) {
		words = append(words, name+"="+s.Env[name])
	}
	return strings.Join(append(words, s.Command...), " ")
}

// takesFlags reports whether init may append flags. They would override those in a --config file.
func (s *server) takesFlags() bool {
	return s.isDirect() && !s.Verbatim && !hasFlag(s.Command, "--config")
}

// confirmAdvice ends a warning about a command that hidesFlags.
const confirmAdvice = "make sure that it has that flag, then set verbatim: true in " + FleetFile

// hidesFlags reports whether the server's flags may be in a script, an image or a file.
func (s *server) hidesFlags() bool {
	return hasFlag(s.Command, "--config") || len(s.kind.Launchers) > 0 && !s.isDirect()
}

// isDirect reports whether words at the end of the command go to the server itself.
func (s *server) isDirect() bool {
	words := "\n"
	for _, argument := range s.Command {
		words += path.Base(argument) + "\n"
	}
	launches := func(launcher string) bool {
		return strings.Contains(words, "\n"+strings.ReplaceAll(launcher, " ", "\n")+"\n")
	}
	image := s.run != nil &&
		s.kind.Image != "" &&
		strings.Contains(s.run.Image, s.kind.Image) &&
		s.run.Values("--entrypoint") == nil
	return image || slices.ContainsFunc(s.kind.Launchers, launches)
}

// bridged reports whether the server is a container with its own network.
func (s *server) bridged() bool {
	return s.run != nil && !slices.Contains(s.run.Values("--network", "--net"), "host")
}

func (s *server) addFlags(words ...string) {
	s.Command = slices.Concat(s.Command, words)
	s.added = append(s.added, words...)
	if s.run != nil {
		s.run.Args = slices.Concat(s.run.Args, words)
	}
}

// addRunOptions adds options of "docker run", before the image.
func (s *server) addRunOptions(words ...string) {
	at := len(s.Command) - len(s.run.Args) - 1
	if s.Command[at-1] == "--" {
		at--
	}
	s.Command = slices.Concat(s.Command[:at], words, s.Command[at:])
}

// refuse returns an error about the command. The server of the flags only gets a warning, because
// release 0.3.0 accepted any command for it, and the operator may complete it on the hosts.
func (s *server) refuse(format string, args ...any) error {
	if s.Slot > 0 {
		return s.commandAt.errorf(format, args...)
	}
	s.notes = append(s.notes, fmt.Sprintf(format, args...))
	return nil
}

func (s *server) checkCommand() error {
	switch {
	case len(s.Command) == 0 && (s.gpus != "" || len(s.Env) > 0):
		return s.commandAt.errorf("it is missing, and gpus and env are only for a server that hanode starts")
	case rolloutPlaceholder.MatchString(strings.Join(s.Command, " ")) && s.Version == "":
		return s.refuse("{name}, {version} and {digest} need the model that it starts with: "+
			"describe it in %s, with version: NAME:VERSION",
			FleetFile)
	case strings.Contains(s.line(), "{gpu}") && s.gpus == "":
		return s.refuse("{gpu} needs gpus")
	case len(s.Command) > 0 && slices.Contains([]string{"sudo", "doas"}, path.Base(s.Command[0])):
		return s.refuse("remove %s: the service cannot become another user, "+
			"and 'hanode install' gives it access to GPUs, Docker and Podman",
			s.Command[0])
	}
	return nil
}

// complete derives the server's target, and the rest of its command and environment. With
// adopted, the command gets no flags that it could do without.
func (s *server) complete(adopted bool) (err error) {
	s.kind = servers.Of(s.Preset).Init
	if err := s.checkCommand(); err != nil {
		return err
	}
	given := s.line()
	port := strconv.Itoa(serverPorts + s.Slot)
	fill := strings.NewReplacer("{port}", port, "{gpu}", cmp.Or(s.gpus, "{gpu}")).Replace
	s.Command = s.fillRuntimeGPUs()
	for i, word := range s.Command {
		s.Command[i] = fill(word)
	}
	for name, value := range s.Env {
		s.Env[name] = fill(value)
	}
	s.run, err = container.Parse(s.Command)
	if err != nil {
		return s.commandAt.errorf("%w", err)
	}
	if err := s.selectGPUs(given); err != nil {
		return err
	}
	if s.Target == "" && strings.Contains(given, "{port}") && !s.bridged() {
		s.Target = "http://127.0.0.1:" + port
	}
	if s.Target == "" {
		s.Target = "http://127.0.0.1:" + s.choosePort(port)
	}
	if s.run != nil {
		for _, name := range slices.Sorted(maps.Keys(s.Env)) {
			s.addRunOptions("-e", name)
		}
	}
	if !adopted && s.takesFlags() {
		s.addServerFlags()
	}
	s.keepRetiredFlag()
	if s.bridged() &&
		hostArgument.MatchString(s.line()) &&
		input.Loopback(hostArgument.FindStringSubmatch(s.line())[2]) {
		err = s.refuse(
			"a server on the container's own loopback cannot be reached: use 0.0.0.0 there, or --network host",
		)
	}
	return cmp.Or(err, s.checkTarget())
}

// choosePort returns the port that the command names. Otherwise it makes the server use the free
// port, if it can, or returns the preset's default.
func (s *server) choosePort(free string) string {
	named := CommandPort([]string{s.line()})
	usual := ""
	if p, err := preset.Find(s.Preset); err == nil && p.Port != 0 {
		usual = strconv.Itoa(p.Port)
	}
	if s.bridged() && s.kind.ImagePort != "" {
		usual = s.kind.ImagePort
		if m := imagePortVariable.FindStringSubmatch(s.line()); m != nil {
			usual = m[1]
		}
	}
	switch inner := cmp.Or(named, usual); {
	case s.bridged():
		published := s.published()
		if len(published) == 0 && inner != "" {
			s.addRunOptions("-p", "127.0.0.1:"+free+":"+inner)
			return free
		}
		if len(published) == 0 {
			return ""
		}
		return published[max(0, slices.IndexFunc(published, func(p portMapping) bool {
			return p.inner == inner
		}))].outer
	case named != "" || s.Slot == 0 || len(s.Command) == 0:
		return inner
	case s.takesFlags():
		s.addFlags("--port", free)
	case s.kind.AddressVariable != "" && !strings.Contains(s.line(), s.kind.AddressVariable+"="):
		s.Env[s.kind.AddressVariable] = "127.0.0.1:" + free
	default:
		return inner
	}
	return free
}

// addServerFlags closes the server's port, names its model, makes aborts visible and keeps its
// other ports apart.
func (s *server) addServerFlags() {
	if (s.Slot > 0 || !s.AllowExposed) && !s.bridged() && s.exposure() != "" && !hostArgument.MatchString(s.line()) {
		s.addFlags("--host", "127.0.0.1")
	}
	if s.bridged() && s.kind.LoopbackFlag == "" && !hostArgument.MatchString(s.line()) {
		s.addFlags("--host", "0.0.0.0") // its default is the container's own loopback
	}
	if s.needsName() && !s.hasAnyFlag(s.kind.RouterFlags...) {
		s.addFlags(s.kind.NameFlags[0], s.served)
	}
	if s.kind.AbortFlag != nil && !hasFlag(s.Command, s.kind.AbortFlag[0]) {
		s.addFlags(s.kind.AbortFlag...)
	}
	if s.derivesPorts() && s.Slot > 0 {
		s.addFlags(s.kind.RendezvousFlag, "127.0.0.1:"+strconv.Itoa(rendezvousPorts+rendezvousRange*s.Slot))
	}
}

func (s *server) hasAnyFlag(flags ...string) bool {
	return slices.ContainsFunc(flags, func(flag string) bool { return hasFlag(s.Command, flag) })
}

// derivesPorts reports whether the server binds ports that overlap those of a server on the next
// port.
func (s *server) derivesPorts() bool {
	return s.kind.RendezvousFlag != "" &&
		dpAttention.MatchString(s.line()) &&
		!s.bridged() &&
		!s.hasAnyFlag(s.kind.RendezvousFlag, "--nccl-init-addr")
}

// portWarnings lists the ports besides its own on which a server would collide with one of its
// kind.
func (s *server) portWarnings(neighbors []*server) (list []string) {
	shares := func(o *server) bool { return o.Preset == s.Preset && len(o.Command) > 0 && !o.bridged() }
	if !shares(s) || !slices.ContainsFunc(neighbors, func(o *server) bool { return o != s && shares(o) }) {
		return nil
	}
	if s.derivesPorts() && s.Slot > 0 {
		list = append(list, fmt.Sprintf("with DP attention, servers on one host collide on their other ports: "+
			"give each its own %s, at least 32 ports apart",
			s.kind.RendezvousFlag))
	}
	grpc := servers.Of(s.Preset).GRPC
	if grpc.Port != "" && (grpc.Flag == "" || !strings.Contains(s.line(), grpc.Flag)) {
		list = append(list, fmt.Sprintf("servers on one host collide on the gRPC port %s and on their metrics port: "+
			"give each its own, or run them in containers",
			grpc.Port))
	}
	return list
}

// needsName reports whether nothing shows that the server knows its model by the name that it will
// get.
func (s *server) needsName() bool {
	return s.served != "" &&
		s.served != s.Model.Model &&
		len(s.kind.NameFlags) > 0 &&
		!s.hasAnyFlag(s.kind.NameFlags...)
}

func (s *server) checkTarget() error {
	s.Target = strings.TrimSuffix(servers.Target(s.Preset, s.Target), "/")
	u, err := url.Parse(s.Target)
	if err != nil ||
		u.Scheme != "http" && u.Scheme != "https" ||
		u.Hostname() == "" ||
		s.Slot > 0 && (u.User != nil || strings.ContainsAny(s.Target, "?#")) ||
		s.Remote && u.Path != "" {
		return s.targetAt.errorf("use a URL such as http://%s:8000, without a user or a path",
			map[bool]string{true: "10.0.0.7", false: "127.0.0.1"}[s.Remote])
	}
	if s.Remote && u.Port() == "" {
		u.Host = strings.TrimSuffix(u.Host, ":") + map[string]string{"http": ":80", "https": ":443"}[u.Scheme]
		s.Target = u.String()
	}
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	s.port = int(port)
	switch {
	case !s.Remote && !input.Loopback(u.Hostname()):
		return s.targetAt.errorf(
			"it must be on loopback, such as http://127.0.0.1:8000: for a server on another host, use urls in %s",
			FleetFile,
		)
	case u.Port() == "":
		return s.targetAt.errorf(
			"the model server's port is not known: give its URL on loopback here, or put {port} into its command",
		)
	case err != nil || port == 0:
		return s.targetAt.errorf("the model server's port is %q: use 1 to 65535", u.Port())
	}
	return nil
}

// warnings lists what keeps the model server from working as the configuration assumes.
func (s *server) warnings() (list []string) {
	add := func(condition bool, format string, args ...any) {
		if condition {
			list = append(list, fmt.Sprintf(format, args...))
		}
	}
	add(s.kind.NeedsModel && s.ProbeModel() == "",
		"without --model, no model is kept loaded, so a failover may have to wait for one")
	add(
		s.kind.CustomRoutes,
		"the gate passes only standard inference paths: add your applications' routes to allow_paths in %s",
		FleetFile,
	)
	if len(s.Command) == 0 {
		add(!s.Remote, "no server command was given: run the model server yourself on each of its hosts, at %s",
			s.Target)
		add(s.Remote,
			"hanode cannot restart the servers in urls, and only a firewall keeps clients from bypassing the gate")
		return list
	}
	list = slices.Concat(list, s.notes, s.pasteWarnings())
	add(
		len(s.added) > 0 && s.Slot == 0,
		"the server's command in each %s also has %s: to keep it as written, set verbatim: true in %s",
		ConfigFile, strings.Join(s.added, " "), FleetFile,
	)
	add(hasFlag(s.Command, "--disable-log-stats"),
		"with --disable-log-stats, hangs and aborted responses cannot be detected: remove it from the server's command")
	add(s.metricsWarning() != "", "%s", s.metricsWarning())
	add(s.needsName(), "the server gets requests for the model %q: "+
		"make sure that it has that name, or set model to the name that it has",
		s.served)
	add(s.run == nil && container.IsWrapped(s.Command), "%s", container.WrappedWarning)
	if s.run != nil {
		warning := s.run.CacheWarning(s.kind.CacheDir, s.kind.CacheVariable, s.Env[s.kind.CacheVariable])
		add(warning != "", "%s", warning)
	}
	add(s.exposure() != "" && !s.AllowExposed, "%s", s.exposure())
	add(
		strings.Contains(s.line(), "--api-key") && s.APIKeyFile == "",
		"the gate checks the clients' keys and does not pass them on: "+
			"remove the server's own key, or set api_key_file in %s",
		FleetFile,
	)
	return list
}

// pasteWarnings lists what a shell would have split or expanded. They quote no value, which may be
// secret.
func (s *server) pasteWarnings() (list []string) {
	if step := setupStep.FindString(strings.Join(s.Command, " ")); step != "" {
		list = append(
			list,
			fmt.Sprintf("the command begins with %q, but no shell runs it, so the server will not start: "+
				"write only the server's command, with the program's full path, and put variables into env",
				strings.TrimSpace(step)),
		)
	}
	for _, word := range s.Command {
		if m := flagWithValue.FindStringSubmatch(word); m != nil && !s.Verbatim {
			list = append(list, fmt.Sprintf(
				"%s and its value are one argument of the command: make them two items, or join them with =",
				m[1],
			))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.Env)) {
		if shellVariable.MatchString(s.Env[name]) {
			list = append(list, fmt.Sprintf("the $ in the value of %s is not expanded: "+
				"write the full value, or {env: NAME} for a variable of the machine where hactl runs",
				name))
		}
	}
	return list
}

// metricsWarning is empty unless the server may lack the flag for its counters.
func (s *server) metricsWarning() string {
	flag := s.kind.MetricsFlag
	effect := ""
	if slices.Contains(s.kind.AbortFlag, flag) {
		effect = ", and without it an aborted response may pass as complete"
	}
	switch {
	case flag == "" ||
		hasFlag(s.Command, flag) ||
		metricsVariable.MatchString(s.line()) ||
		s.hidesFlags() && s.Verbatim:
		return ""
	case s.hidesFlags():
		return fmt.Sprintf("init cannot see the server's flags, but hang detection needs %s%s: %s",
			flag, effect, confirmAdvice)
	}
	return fmt.Sprintf("hang detection needs %s in the server's command%s", flag, effect)
}

// ProbeModel is the model that the node probes and keeps loaded, or empty for the first that the
// server lists.
func (s *server) ProbeModel() string {
	if s.kind.NeedsModel || s.Remote {
		return cmp.Or(s.Model.Model, s.served)
	}
	return s.Model.Model
}
