// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/pki"
)

const (
	// networkPatience is how long names and ports may take to work, as after a boot.
	networkPatience = 10 * time.Second
	// notableOffset is the difference between two clocks that deserves a warning.
	notableOffset = time.Minute
	// scarceSpace is the free space for a node's data that deserves a warning.
	scarceSpace = 1 << 30
)

// findings collects what is wrong, from several goroutines.
type findings struct {
	mu sync.Mutex
	// fatal tells for each text whether the run would certainly fail.
	fatal map[string]bool
}

func (f *findings) add(fatal bool, format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	text := fmt.Sprintf(format, args...)
	f.fatal[text] = f.fatal[text] || fatal
}

// preflight checks all hosts at once. It returns all that would certainly fail, and warns of the
// rest. With Force, it only warns.
func (r *Run) preflight(ctx context.Context) error {
	found := &findings{fatal: map[string]bool{}}
	inParallel(r.hosts, func(h *host) {
		if h.unreachable() {
			// An unreachable member is skipped. A new host cannot be, because steps count on it.
			if !r.isMember(h) {
				found.add(true, "%s is unreachable: %v", h.Address, h.inspectErr)
			}
			return
		}
		h.checkClock(found)
		h.checkSpace(found)
		h.checkSELinux(found)
		h.checkOverride(found)
		r.checkPackage(ctx, h, found)
		r.checkSurroundings(ctx, h, found)
	})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	for _, h := range r.hosts {
		if h.pkgVersion != "" {
			h.pkg.version = h.pkgVersion
		}
		if !h.unreachable() {
			r.judgeNetwork(h, found)
		}
	}
	r.checkOpenPorts(found)
	r.checkVariants(ctx, found)

	var errs []error
	for _, text := range slices.Sorted(maps.Keys(found.fatal)) {
		if found.fatal[text] && !r.Force {
			errs = append(errs, errors.New(text))
		} else {
			r.report("warning: " + text)
		}
	}
	if errs == nil {
		return nil
	}
	return Error{Cause: errors.Join(errs...), Advice: "nothing was done: fix that, and run apply again"}
}

// isMember reports whether a host is in the cluster, or while that is down, in the revision of another member.
func (r *Run) isMember(h *host) bool {
	if r.connected() {
		return findMember(r.status, h.ID) != nil
	}
	return slices.ContainsFunc(r.hosts, func(other *host) bool {
		return other.hasClusterData() && other.revision().Hosts[h.ID] != ""
	})
}

// checkOverride refuses to move a server out of a unit whose settings it may need.
func (h *host) checkOverride(found *findings) {
	if name := h.facts["override"]; name != "" && h.installed.HasServerInHostNode() {
		found.add(true, "%s: its model server moves to a unit that lacks /etc/systemd/system/hanode.service.d/%s: "+
			"put the lines that the server needs, or none, into /etc/systemd/system/hanode@.service.d/%[2]s",
			h.Address, name)
	}
}

func (h *host) checkClock(found *findings) {
	offset := h.clockOffset.Round(time.Second)
	switch {
	case offset < -pki.ClockSkew:
		found.add(h.wanted.HasNewCertificate(), "%s: its clock is %v behind this machine's, "+
			"so it rejects new certificates: set the time", h.Address, -offset)
	case offset.Abs() > notableOffset:
		found.add(false, "%s: its clock differs from this machine's by %v", h.Address, offset.Abs())
	}
}

// checkSpace only warns of a full disk: root can use reserved blocks, and the data may have a disk
// of its own. /run is in memory.
func (h *host) checkSpace(found *findings) {
	for _, dir := range []string{"/usr", "/var/lib", "/run"} {
		kilobytes, err := strconv.ParseInt(h.facts["free:"+dir], 10, 64)
		free := kilobytes << 10
		switch {
		case err != nil:
		case dir != "/var/lib" && h.needsPackage() && free < int64(len(h.pkg.data)):
			found.add(dir == "/run", "%s: %s has %d MiB free, which is too little for the package",
				h.Address, dir, free>>20)
		case dir == "/var/lib" && free < scarceSpace:
			found.add(false, "%s: %s has only %d MiB free for the nodes' data", h.Address, dir, free>>20)
		}
	}
}

// checkPackage checks that the host has or gets hastate, and that a new binary accepts the files
// with which it will first run.
func (r *Run) checkPackage(ctx context.Context, h *host, found *findings) {
	switch {
	case h.pkg == nil && (len(r.Packages) > 0 || r.Checkout != ""):
		found.add(true, "%s needs a %s package for %s: add --package with that file",
			h.Address, h.facts["format"], h.architecture())
	case h.pkg == nil && h.version() == "":
		found.add(true, "%s does not have hastate: add --package with the .deb or .rpm, or --build", h.Address)
	case h.needsPackage() && (h.running() || h == r.firstToGet(h.pkg)):
		lines, err := h.query(ctx, tryPackageScript, h.pkg.data, h.pkg.format)
		if err != nil {
			found.add(false, "%s: cannot try %s before it is installed: %v", h.Address, h.pkg.name, err)
		}
		for _, line := range lines {
			if version, ok := strings.CutPrefix(line, "version hanode "); ok {
				h.pkgVersion = version
			}
			if reason, refused := strings.CutPrefix(line, "refused "); refused && h.running() {
				found.add(true, "%s: %s refuses the installed files, so first apply a file that it accepts: %s",
					h.Address, h.pkg.name, reason)
			}
		}
	}
}

// firstToGet returns the first host that a package is installed on.
func (r *Run) firstToGet(p *Package) *host {
	return r.hosts[slices.IndexFunc(r.hosts, func(h *host) bool { return h.pkg == p && h.needsPackage() })]
}

// query runs a script that changes nothing, and returns the lines that it prints.
func (h *host) query(ctx context.Context, script string, stdin []byte, args ...string) ([]string, error) {
	var output strings.Builder
	err := h.run(ctx, append([]string{"sh", "-c", script, "sh"}, args...), stdin, &output, ignore)
	return strings.Split(output.String(), "\n"), err
}

// checkSurroundings checks that the host has its programs and weights, and tries to reach the other hosts.
func (r *Run) checkSurroundings(ctx context.Context, h *host, found *findings) {
	programs := h.programs()
	var questions []string
	for program := range programs {
		questions = append(questions, "program "+program)
	}
	starting := h.startingServers()
	warnOfDownloads(starting, found)
	weightPaths := h.weightPaths(starting)
	for file := range weightPaths {
		questions = append(questions, "weights "+file)
	}
	for _, peer := range r.peersOf(h) {
		if net.ParseIP(peer.Address) == nil {
			questions = append(questions, "name "+peer.Address)
		}
		for port := range peer.wanted.Ports() {
			questions = append(questions, "port "+peer.Address+" "+port)
		}
	}

	failed, err := h.ask(ctx, questions)
	if err != nil {
		found.add(false, "%s: cannot check its programs and its network: %v", h.Address, err)
		return
	}
	getsInstall := !h.running() || r.installSummary(h, provision.Compare(h.Host, h.installed, h.wanted)) != ""
	for program, certain := range programs {
		if slices.Contains(failed, "program "+program) {
			found.add(certain && getsInstall, "%s does not have the program %s", h.Address, program)
		}
	}
	for file, certain := range weightPaths {
		if slices.Contains(failed, "weights "+file) {
			found.add(certain, "%s", h.unreadableWeights(file))
		}
	}
	h.failedChecks = failed
}

// programs returns the programs that the host needs. The value is false for one that the service
// may find although root does not, or that a node starts without.
func (h *host) programs() map[string]bool {
	programs := map[string]bool{"systemctl": true}
	if h.wanted[provision.KeepalivedFile] != "" {
		programs["keepalived"] = true
		programs["curl"] = true
	}
	for _, server := range h.wanted.ServerConfigs() {
		i := slices.IndexFunc(server.Command, func(word string) bool {
			return path.Base(word) != "env" && !strings.Contains(word, "=")
		})
		if i < 0 || strings.HasPrefix(server.Command[i], "-") || strings.ContainsAny(server.Command[i], "{\n") {
			continue
		}
		hasOwnPath := strings.Contains(server.Env+strings.Join(server.Command[:i], " "), "PATH=")
		if program := server.Command[i]; path.IsAbs(program) || !hasOwnPath {
			programs[program] = path.IsAbs(program) && i == 0 && h.facts["mounts"] == ""
		}
	}
	return programs
}

// ask returns the questions for checkScript that fail. It gives those about the network some time.
func (h *host) ask(ctx context.Context, questions []string) (failed []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	retry.PollFor(ctx, networkPatience, 2*time.Second, func() bool {
		var lines []string
		lines, err = h.query(ctx, checkScript, []byte(strings.Join(questions, "\n")+"\n"))
		questions = slices.DeleteFunc(
			questions,
			func(question string) bool { return !slices.Contains(lines, question) },
		)
		mayPass := slices.ContainsFunc(questions, func(question string) bool {
			return strings.HasPrefix(question, "name ") || strings.HasPrefix(question, "port ")
		})
		return err != nil || !mayPass
	})
	return questions, err
}

// peersOf returns the file's other hosts that ssh has reached.
func (r *Run) peersOf(h *host) []*host {
	return slices.DeleteFunc(slices.Clone(r.hosts), func(peer *host) bool { return peer == h || peer.unreachable() })
}

func (h *host) resolves(peer *host) bool {
	return !slices.Contains(h.failedChecks, "name "+peer.Address)
}

func (h *host) reaches(peer *host, port string) bool {
	return h.resolves(peer) && !slices.Contains(h.failedChecks, "port "+peer.Address+" "+port)
}

func (h *host) reachesNode(peer *host) bool {
	_, port, _ := net.SplitHostPort(peer.Endpoint())
	return h.reaches(peer, port)
}

// isIsolated reports whether a new host reaches no other node, or no other host reaches its own.
// A member never counts, because the change may be its remedy.
func (r *Run) isIsolated(h *host) bool {
	peers := r.peersOf(h)
	isReached := slices.ContainsFunc(peers, func(peer *host) bool { return peer.reachesNode(h) })
	return !h.hasClusterData() && (!isReached || !slices.ContainsFunc(peers, h.reachesNode))
}

// judgeNetwork describes which hosts cannot reach a host. That only stops the run if it isolates a
// new host, because a cluster can work with some links missing.
func (r *Run) judgeNetwork(h *host, found *findings) {
	peers := r.peersOf(h)
	ports := h.wanted.Ports()
	for _, peer := range peers {
		fatal := !peer.reachesNode(h) && (r.isIsolated(h) || r.isIsolated(peer))
		blocked := slices.Sorted(maps.Keys(ports))
		blocked = slices.DeleteFunc(blocked, func(port string) bool { return peer.reaches(h, port) })
		switch {
		case !peer.resolves(h):
			found.add(fatal, "%s cannot resolve %s: list hosts by names or addresses that all of them know",
				peer.Address, h.Address)
		case len(blocked) > 0:
			found.add(fatal, "%s cannot reach port %s of %s: check the firewall",
				peer.Address, strings.Join(blocked, ", "), h.Address)
		}
	}
	for port, nodeID := range ports {
		if len(peers) > 0 && !slices.ContainsFunc(peers, func(peer *host) bool { return peer.reaches(h, port) }) {
			r.cutOff = append(r.cutOff, nodeID)
		}
	}
}
