// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/container"
)

// confirmAdvice ends a warning about a command that may hide its flags.
const confirmAdvice = "make sure that it has that flag, then set verbatim: true in " + FleetFile

var (
	// metricsVariable matches the variable that does what llama.cpp's --metrics does.
	metricsVariable = regexp.MustCompile(`\bLLAMA_ARG_ENDPOINT_METRICS=(?:1|true)\b`)
	// flagWithValue matches a flag and its value in one word.
	flagWithValue = regexp.MustCompile(`^(--?[A-Za-z][\w.-]*) +\S`)
	// shellVariable matches what a shell would expand.
	shellVariable = regexp.MustCompile(`\$\{\w+|^\$[A-Z_]+\b|:\$[A-Z_]+\b`)
	// setupStep matches the commands that manuals put before a server's own.
	setupStep = regexp.MustCompile(`^(?:source|\.|export|cd|set|unset|ulimit|mkdir|\w+ activate|module load|` +
		`(?:uv )?pip3? install|\w+ pull|(?:hf|huggingface-cli) download) `)
)

// warnings returns the warnings about all servers, each only once, and then those about the fleet.
func (l *layout) warnings() (warnings []string) {
	for _, host := range l.hosts {
		for _, s := range host.servers {
			ofServer := slices.Concat(
				s.warnings(),
				s.gpuWarnings(host.servers),
				s.spareWarnings(host.servers),
				s.portWarnings(host.servers),
			)
			for _, warning := range ofServer {
				if len(l.groups) > 1 {
					warning = "model " + s.Group + ": " + warning
				}
				if !slices.Contains(warnings, warning) {
					warnings = append(warnings, warning)
				}
			}
		}
	}
	return slices.Concat(warnings, l.settingWarnings(), l.reachWarnings(), l.redundancyWarnings())
}

// reachWarnings names the models whose servers no request can reach, because the gate knows none of
// their paths.
func (l *layout) reachWarnings() (warnings []string) {
	for _, group := range l.groups {
		model := l.Models[group]
		if !model.isOwn() || len(model.Paths)+len(model.Stateless) > 0 {
			continue
		}
		example := "/predict"
		if model.Preset == presetGRPCHealth || model.Preset == adapter.KindGRPC {
			example = "/PACKAGE.SERVICE/METHOD"
		}
		warnings = append(warnings, fmt.Sprintf("model %s lists no paths, so no request to a path of its own is "+
			"routed to it, and only standard inference requests that name it are: list its paths, as in "+
			"stateless: [%s], or under paths if they must not run twice", group, example))
	}
	return append(warnings, l.sharedPathWarnings()...)
}

// sharedPathWarnings names the paths that several models list, and that therefore do not tell the
// gate which one a request is for.
func (l *layout) sharedPathWarnings() (warnings []string) {
	firstGroup := map[string]string{}
	for _, group := range l.groups {
		for _, pattern := range slices.Concat(l.Models[group].Paths, l.Models[group].Stateless) {
			first := cmp.Or(firstGroup[pattern], group)
			firstGroup[pattern] = first
			if first != group {
				warnings = append(warnings, fmt.Sprintf("models %s and %s both have the path %s, "+
					"so one of them gets every request that names neither: use the base URLs /m/%[1]s/ and /m/%[2]s/",
					first, group, pattern))
			}
		}
	}
	return warnings
}

// redundancyWarnings says what would not survive the loss of one host.
func (l *layout) redundancyWarnings() (warnings []string) {
	voters := 0
	hostsOfGroup := map[string][]string{}
	for _, host := range l.hosts {
		if host.Voter {
			voters++
		}
		for _, s := range host.servers {
			if !slices.Contains(hostsOfGroup[s.Group], host.Address) {
				hostsOfGroup[s.Group] = append(hostsOfGroup[s.Group], host.Address)
			}
		}
	}

	if voters < 3 || len(l.Hosts) < 2 {
		return []string{"this cluster cannot survive the loss of a host: " +
			"that takes two --hosts, and a third one or a --witness for the quorum"}
	}
	for _, group := range l.groups {
		if len(l.Models[group].Across) == 1 {
			warnings = append(warnings,
				fmt.Sprintf("model %s has one server, and is down while any of its hosts is", group))
		} else if hosts := hostsOfGroup[group]; len(hosts) == 1 {
			warnings = append(warnings,
				fmt.Sprintf("model %s runs only on %s, and cannot survive the loss of that host", group, hosts[0]))
		}
	}
	return warnings
}

// warnings lists what keeps the model server from working as the configuration assumes.
func (s *server) warnings() (warnings []string) {
	if s.kind.NeedsModel && s.ProbeModel() == "" {
		warnings = append(warnings, "without --model, no model is kept loaded, so a failover may have to wait for one")
	}
	if s.kind.CustomRoutes && len(s.Paths)+len(s.Stateless) == 0 {
		warnings = append(warnings,
			"the gate passes only standard inference paths: add your applications' routes to paths in "+FleetFile)
	}
	switch {
	case s.IsWorker(): // the rest is about serving, which its head does
		return slices.Concat(s.completionWarnings, s.pasteWarnings())
	case len(s.Command) > 0:
		return slices.Concat(warnings, s.completionWarnings, s.pasteWarnings(), s.rankWarnings(), s.commandWarnings())
	case s.Remote:
		return append(warnings,
			"hanode cannot restart the servers in urls, and only a firewall keeps clients from bypassing the gate")
	}
	return append(warnings,
		"no server command was given: run the model server yourself on each of its hosts, at "+s.Target)
}

// commandWarnings returns the warnings about the completed command.
func (s *server) commandWarnings() (warnings []string) {
	warnf := func(format string, args ...any) { warnings = append(warnings, fmt.Sprintf(format, args...)) }

	if warning := s.metricsWarning(); warning != "" {
		warnings = append(warnings, warning)
	}
	if s.needsName() {
		warnf("the server gets requests for the model %q: "+
			"make sure that it has that name, or set model to the name that it has", s.served)
	}
	if warning := s.containerWarning(); warning != "" {
		warnings = append(warnings, warning)
	}
	if warning := s.exposureWarning(); warning != "" {
		warnings = append(warnings, warning)
	}
	if strings.Contains(s.line(), "--api-key") && s.APIKeyFile == "" {
		warnf("the gate checks the clients' keys and does not pass them on: "+
			"remove the server's own key, or set api_key_file in %s", FleetFile)
	}
	return warnings
}

// containerWarning returns a warning if the server's container loses its cache at each start, or is
// started through a wrapper. Otherwise it returns "".
func (s *server) containerWarning() string {
	if s.container != nil {
		return s.container.CacheWarning(s.kind.CacheDir, s.kind.CacheVariable, s.Env[s.kind.CacheVariable])
	}
	if container.IsWrapped(s.Command) {
		return container.WrappedWarning
	}
	return ""
}

// metricsWarning returns a warning if the server may lack the flag that enables its counters, or
// "".
func (s *server) metricsWarning() string {
	flag := s.kind.MetricsFlag
	if flag == "" || s.hasAnyFlag(flag) || metricsVariable.MatchString(s.line()) {
		return ""
	}
	if !s.hidesFlags() {
		return fmt.Sprintf("hang detection needs %s in the server's command", flag)
	}
	// With verbatim, the operator has confirmed the hidden flags.
	if s.Verbatim {
		return ""
	}
	return fmt.Sprintf("init cannot see the server's flags, but hang detection needs %s: %s", flag, confirmAdvice)
}

// pasteWarnings lists what a shell would have run, split or expanded. They quote no value, because
// it may be a secret.
func (s *server) pasteWarnings() (warnings []string) {
	if step := setupStep.FindString(strings.Join(s.Command, " ")); step != "" {
		warnings = append(warnings, fmt.Sprintf(
			"the command begins with %q, but no shell runs it, so the server will not start: "+
				"write only the server's command, with the program's full path, and put variables into env",
			strings.TrimSpace(step)))
	}
	for _, word := range s.Command {
		if match := flagWithValue.FindStringSubmatch(word); match != nil && !s.Verbatim {
			warnings = append(warnings, fmt.Sprintf(
				"%s and its value are one argument of the command: make them two items, or join them with =", match[1]))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.Env)) {
		if shellVariable.MatchString(s.Env[name]) {
			warnings = append(warnings, fmt.Sprintf("the $ in the value of %s is not expanded: "+
				"write the full value, or {env: NAME} for a variable of the machine where hactl runs", name))
		}
	}
	return warnings
}
