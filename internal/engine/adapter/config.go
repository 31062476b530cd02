// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The kinds of attachment.
const (
	// KindGRPC: the server implements InstanceService.
	KindGRPC = "grpc"
	// KindHTTP: an unmodified server with a health URL.
	KindHTTP = "http"
	// KindTCP: an unmodified server of which only the port is known.
	KindTCP = "tcp"
)

// Defaults and bounds of Config.
const (
	DefaultInterval  = 500 * time.Millisecond
	DefaultTimeout   = 2 * time.Second
	DefaultFailAfter = 3

	MinInterval  = 10 * time.Millisecond
	MaxInterval  = time.Minute
	MaxTimeout   = 10 * time.Minute
	MaxFailAfter = 1000

	// DefaultPromoteTimeout and DefaultDemoteTimeout bound calls whose caller
	// gave no deadline.
	DefaultPromoteTimeout = 30 * time.Second
	DefaultDemoteTimeout  = 10 * time.Second
	// DefaultLoadTimeout bounds Load: large models take minutes.
	DefaultLoadTimeout = 10 * time.Minute
)

// Config says where the model server is and how it is looked after.
type Config struct {
	// Kind is KindGRPC, KindHTTP or KindTCP, or the name of a preset (preset.Names).
	Kind string
	// Target is host:port, for KindHTTP the URL that answers 200 when healthy, for presets the
	// server's base URL (host:port for those that speak gRPC).
	Target string
	// Service replaces Target and Dial for a server of KindGRPC in this process, which then needs no
	// port. Package server provides one.
	Service pb.InstanceServiceServer
	// Interval between two probes; 0: DefaultInterval.
	Interval time.Duration
	// Timeout of one probe; 0: DefaultTimeout, for presets DefaultPresetTimeout.
	Timeout time.Duration
	// FailAfter is how many probes in a row must fail, or for KindGRPC how many
	// intervals must pass in silence, until the instance is DOWN; 0:
	// DefaultFailAfter. A refused connection does not wait for it.
	FailAfter int
	// Hooks are not for KindGRPC. With a preset both may be left out if the server can be told
	// to end its work, or be killed.
	Hooks Hooks
	// Fence is how a former primary is kept from serving; empty: FenceAuto. With FenceGate no
	// demote hook is needed, and the caller must stop the server's requests before it calls Demote.
	Fence Fence
	// Standby is what the server does while another instance is the primary; empty: StandbyHot.
	Standby Standby

	// Model is for presets: see preset.Config.
	Model string
	// Metrics is for presets too.
	Metrics string
	// CAFile is for presets and KindHTTP: see preset.Config.
	CAFile string
	// ServerName is for the same kinds as CAFile.
	ServerName string
	// KeyFile is for the same kinds as CAFile.
	KeyFile string
	// Stall says when an engine that hangs is FAILED. Without it and Canary, only probes make a
	// server of KindHTTP or KindTCP DOWN.
	Stall Stall
	// Canary says which test request the server gets, and when. It is not for KindGRPC.
	Canary Canary
	// Killable: who opens the instance can end the server's process for certain. Then neither a
	// demote hook nor a call that ends its work is needed: without one Demote fails with
	// preset.ErrUnsupported, and the process has to be ended instead. Not for KindGRPC.
	Killable bool
	// Server speaks to a model server in a dialect that no preset has; Kind is then its name for
	// people. It has to know Silence, and is closed with the instance. nil: that of the preset.
	Server preset.Server

	// Work returns what the node's gate sees of the server's requests. It must not block. It is nil
	// without a gate.
	Work func() evidence.Work

	// Dial are the options of the gRPC connection, for KindGRPC. They must bring
	// transport credentials; empty: none, which is allowed to loopback only.
	Dial []grpc.DialOption
	// Logger; nil: none.
	Logger *slog.Logger
}

// Stall is for how long an engine may make no step; 0: that of tracker.Defaults.
type Stall struct {
	// Decode applies while the engine generates tokens for all of its requests.
	Decode time.Duration
	// Prefill applies if it may be reading a prompt.
	Prefill time.Duration
	// Idle applies to a canary in an engine that has nothing else to do. With Canary.Blind, 0 means
	// tracker.BlindIdle.
	Idle time.Duration
}

// Canary says when an idle engine is given a unit of work of our own.
type Canary struct {
	// Interval is after what time without a sign of life; 0: that of tracker.Defaults,
	// negative: never.
	Interval time.Duration
	// Failures in a row make the server FAILED; 0: that of tracker.Defaults.
	Failures int
	// Blind: also for a server that does not show whether it has work. A canary may wait behind
	// other requests there: Stall.Idle has to be longer than any of them may wait. With
	// Config.Work that holds for Stall.Prefill, and for the time until an answer begins, or goes
	// on.
	Blind bool
	// Path replaces the preset's canary with a request to this path of an HTTP server, which must
	// respond with 2xx. It implies Blind.
	Path string
	// Body is posted to Path, as JSON if it is that, and otherwise as a URL-encoded form. Without
	// it the request is a GET. A path for transcriptions gets a short recording with the form.
	Body string
}

// Hooks are commands that promote and demote the server, as argument vectors. Promote may be empty:
// such a server is promoted by being healthy. Demote may not, but for a Killable server: after it
// has succeeded the server must do no work that it had, and come back as a healthy standby: one
// that is down is no candidate. It may be run again, also for a standby after a restart of the
// node. See runHook for what they are given.
type Hooks struct {
	Promote []string
	Demote  []string
}

// withDefaults fills in what was left out.
func (c Config) withDefaults() Config {
	c.Interval = cmp.Or(c.Interval, DefaultInterval)
	if c.Timeout == 0 {
		c.Timeout = DefaultPresetTimeout
		if c.Kind == KindGRPC || c.isOnlyProbed() {
			c.Timeout = DefaultTimeout
		}
	}
	c.FailAfter = cmp.Or(c.FailAfter, DefaultFailAfter)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return c
}

// Validate says all that is wrong with the configuration. It does no I/O but to read the
// files that it names. The error matches hastate.ErrInvalid.
func (c Config) Validate() error {
	c = c.withDefaults()
	errs := []error{c.Fence.validate(), c.validateStandby(), c.validateOwnCanary()}
	c.Killable = c.Killable || c.Fence == FenceGate // either one makes a demote hook optional
	need := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	need(c.Interval >= MinInterval && c.Interval <= MaxInterval, "interval %v must be between %v and %v",
		c.Interval, MinInterval, MaxInterval)
	need(c.Timeout >= MinInterval && c.Timeout <= MaxTimeout, "timeout %v must be between %v and %v",
		c.Timeout, MinInterval, MaxTimeout)
	need(c.FailAfter >= 1 && c.FailAfter <= MaxFailAfter, "fail-after %d must be between 1 and %d",
		c.FailAfter, MaxFailAfter)
	hooks := len(c.Hooks.Promote)+len(c.Hooks.Demote) > 0
	need(len(c.Hooks.Promote) == 0 || c.Hooks.Promote[0] != "", "the promote hook has an empty command")
	need(len(c.Hooks.Demote) == 0 || c.Hooks.Demote[0] != "", "the demote hook has an empty command")
	if set := c.presetOnly(); !c.isPreset() && len(set) > 0 {
		need(false, "%s cannot be set for kind %s, only for presets", strings.Join(set, ", "), c.Kind)
	}
	need(c.Service == nil || c.Kind == KindGRPC, "a service is for kind grpc, not %q", c.Kind)
	switch c.Kind {
	case KindGRPC:
		need(!hooks, "kind grpc is promoted and demoted over gRPC: remove the hooks, or use kind http or tcp")
		errs = append(errs, c.validateGRPC())
	case KindHTTP, KindTCP:
		need(len(c.Dial) == 0, "dial options are for kind grpc, not %s", c.Kind)
		need(len(c.Hooks.Demote) > 0 || c.Killable, "kind %s needs a demote hook, a command that aborts the server's "+
			"requests and leaves it a healthy standby, such as a script with 'systemctl stop S && systemctl start "+
			"--no-block S': nothing else can fence the server, and a hook that only stops it leaves no failover "+
			"candidate; or let hanode start the server itself: hanode run ... -- COMMAND",
			c.Kind)
		_, err := c.address()
		errs = append(errs, err)
		if !c.isOnlyProbed() {
			errs = append(errs, c.limits().Validate())
		}
	default:
		errs = append(errs, c.validatePreset())
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}
	return nil
}

func (c Config) validateGRPC() error {
	if c.Service != nil {
		if c.Target != "" || len(c.Dial) > 0 {
			return errors.New("a service runs in this process: remove the target and the dial options")
		}
		return nil
	}
	addr, err := c.address()
	if err != nil {
		return err
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	if len(c.Dial) == 0 && !isLoopback(host) {
		return fmt.Errorf("target %q is not on this machine: set transport credentials in the dial options", c.Target)
	}
	return nil
}

// address is the host:port behind the target.
func (c Config) address() (string, error) {
	if c.Kind != KindHTTP {
		return c.Target, validateHostPort(c.Target)
	}
	u, err := url.Parse(c.Target)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" {
		return "", fmt.Errorf("target %q must be a health URL such as http://127.0.0.1:8000/health", c.Target)
	}
	port := cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme])
	addr := net.JoinHostPort(u.Hostname(), port)
	return addr, validateHostPort(addr)
}

// HealthPath returns the path of the health URL of a server of KindHTTP, if that is at address.
// Otherwise it returns "".
func (c Config) HealthPath(address string) string {
	target, err := url.Parse(c.Target)
	if c.Kind != KindHTTP || err != nil || target.Host != address {
		return ""
	}
	return cmp.Or(target.Path, "/")
}

// TLS is how requests reach a server that is watched by TLS; nil: in plaintext. It trusts the
// certificate that is trusted there, whatever the address of the requests.
func (c Config) TLS() (*tls.Config, error) {
	host, _, _ := net.SplitHostPort(c.Target) // it is no such address, mostly
	secure := host != "" && c.CAFile != ""    // a preset for gRPC
	if u, err := url.Parse(c.Target); err == nil && u.Scheme == "https" {
		host = u.Hostname()
		secure = true
	}
	if !secure {
		return nil, nil //nolint:nilnil // plaintext
	}
	return preset.TLS(c.CAFile, cmp.Or(c.ServerName, host), "")
}

func validateHostPort(addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if err != nil || host == "" {
		return fmt.Errorf("target %q must be host:port such as 127.0.0.1:9001", addr)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("port of target %q must be between 1 and 65535", addr)
	}
	return nil
}

func isLoopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || (ip != nil && ip.IsLoopback())
}

// Open makes the adapter. It does not talk to the server yet.
func Open(cfg Config) (Instance, error) {
	cfg = cfg.withDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	for _, argv := range [][]string{cfg.Hooks.Promote, cfg.Hooks.Demote} {
		if len(argv) == 0 {
			continue
		}
		if _, err := exec.LookPath(argv[0]); err != nil {
			return nil, fmt.Errorf("%w: instance: hook: %w", hastate.ErrInvalid, err)
		}
	}
	if cfg.Kind == KindGRPC {
		return openGRPC(cfg), nil
	}
	return openAttached(cfg)
}
