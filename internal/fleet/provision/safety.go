// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/adapter"
)

// checkSafety refuses a fleet that would work, but could give a wrong result, lose data or leak it.
func (p *Plan) checkSafety() error {
	for _, host := range p.layout.hosts {
		for _, s := range host.servers {
			if err := cmp.Or(
				s.checkExposure(),
				s.checkRankPorts(),
				p.checkNewBinding(host, s),
				s.checkAbortCounters(),
				s.checkWeightsDaemon(),
			); err != nil {
				return err
			}
		}
	}
	return p.layout.checkStoredData()
}

// checkNewBinding refuses to bind a server to loopback that an earlier release has left open. That
// would restart it in an upgrade, which otherwise keeps the models loaded.
func (p *Plan) checkNewBinding(host *placedHost, s *server) error {
	if s.isNew || len(s.boundBy) == 0 || p.before.GeneratorVersion >= bindsAllServers {
		return nil
	}
	running := Files(p.before.Hosts[host.ID].Files).ServerConfig(s.Name)
	line := strings.Join(running.Command, " ") + running.Env
	isUnbound := func(setting string) bool { return !strings.Contains(line, setting) }
	if len(running.Command) > 0 && slices.ContainsFunc(s.boundBy, isUnbound) {
		return s.refuseExposure("by default", describeBinding(s.boundBy))
	}
	return nil
}

// checkAbortCounters refuses a command without the counters that tell an aborted response from a
// complete one.
func (s *server) checkAbortCounters() error {
	const effect = "an aborted response may pass as complete"
	flag := s.kind.AbortFlag
	switch {
	case len(s.Command) == 0 || s.IsWorker():
	case s.hasAnyFlag("--disable-log-stats"):
		return s.commandAt.errorf("with --disable-log-stats %s: remove that flag", effect)
	case flag == nil || s.hasAnyFlag(flag[0]):
	case !s.hidesFlags():
		return s.commandAt.errorf(`without %s %s: add "%[1]s" to the command`, flag[0], effect)
	case !s.Verbatim:
		return s.commandAt.errorf(`init cannot see the server's flags, and without %s %s: `+
			`make sure that it has that flag, then add "verbatim: true" to the model`, flag[0], effect)
	}
	return nil
}

// noBackups is the value of backup_to that does without backups.
const noBackups = "none"

// checkStoredData refuses a model that stores data, unless the file decides about backups.
func (l *layout) checkStoredData() error {
	// The parser has turned noBackups into "".
	if at := l.root.key("backup_to"); l.BackupTo != "" || at.present() && at.node.Value != "" {
		return nil
	}
	for _, group := range l.groups {
		if data := l.storedData(group); data != "" {
			return l.root.key("models").key(group).errorf("it stores %s, which only backups keep "+
				`if the cluster is lost: add "backup_to: s3://BUCKET/PREFIX", a shared directory, `+
				`or "backup_to: %s" at the top of the file`, data, noBackups)
		}
	}
	return nil
}

// storedData says what a model keeps in the cluster, or is empty. A server's certificate is for its
// sessions.
func (l *layout) storedData(group string) string {
	if l.storesResponses(group) {
		return "responses"
	}
	for _, host := range l.hosts {
		for _, s := range host.servers {
			if s.Group == group && (s.Kind() == adapter.KindGRPC || s.wantsCertificate) {
				return "sessions"
			}
		}
	}
	return ""
}

// storesResponses reports whether a model's own key or a setting turns its store on at some host.
func (l *layout) storesResponses(group string) bool {
	for _, host := range l.hosts {
		stores := l.Models[group].StoreResponses
		for _, s := range l.settingsFor(group, host) {
			if s.isUnder("gate.store_responses") {
				_ = s.value.Decode(&stores) // checkConfig reports a bad value
			}
		}
		if stores {
			return true
		}
	}
	return false
}
