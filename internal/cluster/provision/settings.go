// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/servers"
)

// Settings are what the first run records, so that later hosts get the same configuration.
type Settings struct {
	Preset        string   `yaml:"preset"`
	Command       []string `yaml:"command,omitempty"`
	Target        string   `yaml:"target,omitempty"`
	Model         string   `yaml:"model,omitempty"`
	SinglePrimary bool     `yaml:"single_primary,omitempty"`
	VIP           string   `yaml:"vip,omitempty"`
	BackupTo      string   `yaml:"backup_to,omitempty"`
	S3Endpoint    string   `yaml:"s3_endpoint,omitempty"`
	// Founders are the addresses of the hosts that bootstrap the cluster.
	Founders []string `yaml:"founders"`
	// Recipient is the public key of the backup identity.
	Recipient string `yaml:"backup_recipient,omitempty"`
}

var portArgument = regexp.MustCompile(`(?:--port[= ]|--http-port[= ]|OLLAMA_HOST=\S*:)(\d+)`)

// CommandPort returns the port that a server's command names, or "".
func CommandPort(command []string) string {
	if m := portArgument.FindStringSubmatch(strings.Join(command, " ")); m != nil {
		return m[1]
	}
	return ""
}

// serverURL is Target, or else the loopback port that the command or the preset names.
func (s Settings) serverURL() string {
	if s.Target != "" {
		return servers.Target(s.Preset, s.Target)
	}
	if port := CommandPort(s.Command); port != "" {
		return "http://127.0.0.1:" + port
	}
	if p, err := preset.Find(s.Preset); err == nil && p.Port != 0 {
		return "http://127.0.0.1:" + strconv.Itoa(p.Port)
	}
	return ""
}

func (s Settings) validate() error {
	if servers.Of(s.Preset).Generic {
		return fmt.Errorf("--preset is %q: use one of %s", s.Preset, strings.Join(servers.InferenceNames(), ", "))
	}
	u, err := url.Parse(s.serverURL())
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || !input.Loopback(u.Hostname()) {
		return errors.New("--target must be the model server's URL on loopback, such as http://127.0.0.1:8000")
	}
	if port, err := strconv.ParseUint(u.Port(), 10, 16); err != nil || port == 0 || slices.Contains([]string{grpcPort, httpPort, gatePort}, u.Port()) {
		return fmt.Errorf("the model server's port is %q: use 1 to 65535, except hanode's %s, %s and %s", u.Port(), grpcPort, httpPort, gatePort)
	}
	if s.VIP != "" && !s.vip().IsGlobalUnicast() {
		return fmt.Errorf("--vip is %q: use a free IP address in the hosts' subnet, such as 10.0.0.100", s.VIP)
	}
	return nil
}

// vip is the virtual address without its prefix length. It is invalid if there is none.
func (s Settings) vip() netip.Addr {
	if prefix, err := netip.ParsePrefix(s.VIP); err == nil {
		return prefix.Addr()
	}
	addr, _ := netip.ParseAddr(s.VIP)
	return addr.WithZone("")
}

// merge applies the settings of a later run. Only the server's command and URL may differ, and only for new hosts.
func (s Settings) merge(given Settings, newHosts bool) (Settings, error) {
	differs := func(now, before string) bool { return now != "" && now != before }
	for what, changed := range map[string]bool{
		"--preset": differs(given.Preset, s.Preset), "--model": differs(given.Model, s.Model), "--vip": differs(given.VIP, s.VIP),
		"--backup-to": differs(given.BackupTo, s.BackupTo), "--s3-endpoint": differs(given.S3Endpoint, s.S3Endpoint),
		"--single-primary":     given.SinglePrimary && !s.SinglePrimary,
		"--target":             !newHosts && differs(given.Target, s.Target),
		"the server's command": !newHosts && len(given.Command) > 0 && !slices.Equal(given.Command, s.Command),
	} {
		if changed {
			return s, fmt.Errorf("%s differs from the first run, and init overwrites nothing: edit %s and each host's %s, or use another --dir", what, settingsFile, ConfigFile)
		}
	}
	if len(given.Command) > 0 {
		s.Command = given.Command
	}
	s.Target = cmp.Or(given.Target, s.Target)
	return s, nil
}

// serverCommand is Command, with the flags that make aborts visible and an idle server quiet, if it is clear where they belong.
func (s Settings) serverCommand() []string {
	server, words := servers.Of(s.Preset).Init, "\n"
	for _, argument := range s.Command {
		words += path.Base(argument) + "\n"
	}
	launches := func(launcher string) bool {
		return strings.Contains(words, "\n"+strings.ReplaceAll(launcher, " ", "\n")+"\n")
	}
	command := s.Command
	if !slices.ContainsFunc(server.Launchers, launches) || hasFlag(command, "--config") { // a flag would override that file
		return command
	}
	if server.AbortFlag != nil && !hasFlag(command, server.AbortFlag[0]) {
		command = slices.Concat(command, server.AbortFlag)
	}
	if !slices.ContainsFunc(command, verbosityArgument.MatchString) {
		command = slices.Concat(command, server.QuietFlag)
	}
	return command
}

// verbosityArgument matches a flag or variable with which the operator has chosen a log level.
var verbosityArgument = regexp.MustCompile(`^(?:-l?v$|--(?:log-)?verbos|LLAMA_(?:ARG_)?LOG_VERBOSITY=)`)

// hasFlag compares whole words, also inside a shell command. vLLM accepts _ in place of -.
func hasFlag(command []string, flag string) bool {
	line := strings.NewReplacer("_", "-", "=", " ", ";", " ").Replace(strings.Join(command, " "))
	return slices.Contains(strings.Fields(line), flag)
}

// warnings lists what keeps the model server from working as the configuration assumes.
func (s Settings) warnings() (list []string) {
	server, line := servers.Of(s.Preset).Init, strings.Join(s.serverCommand(), " ")
	if server.NeedsModel && s.Model == "" {
		list = append(list, "without --model, no model is kept loaded, so a failover may have to wait for one")
	}
	if server.CustomRoutes {
		list = append(list, "the gate passes only standard inference paths: add your applications' routes to gate.allow_paths")
	}
	if line == "" {
		return append(list, "no server command was given: run the model server yourself on each of --hosts, at "+s.serverURL())
	}
	if added := s.serverCommand()[len(s.Command):]; len(added) > 0 {
		list = append(list, "the server's command in each "+ConfigFile+" also has "+strings.Join(added, " "))
	}
	if hasFlag(s.Command, "--disable-log-stats") {
		list = append(list, "with --disable-log-stats, hangs and aborted responses cannot be detected: remove it from the server's command")
	}
	if server.MetricsFlag != "" && !hasFlag(s.serverCommand(), server.MetricsFlag) {
		list = append(list, "hang detection needs "+server.MetricsFlag+" in the server's command")
	}
	if flag := server.AbortFlag; flag != nil && !hasFlag(s.serverCommand(), flag[0]) {
		list = append(list, "an aborted response may pass as complete: start the server with "+strings.Join(flag, " "))
	}
	if why := s.exposure(); why != "" {
		list = append(list, why)
	}
	if strings.Contains(line, "--api-key") {
		list = append(list, "the gate checks the clients' keys and does not pass them on: remove the server's own key, or set the instance's api_key_file")
	}
	return list
}
