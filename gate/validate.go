// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/internal/clientside"
	"github.com/hastate/hastate/gate/internal/inference"
)

// maxRoutes bounds the list, which each request searches.
const maxRoutes = 1000

// Validate checks what can be checked without I/O; every error says what to do.
func (s Settings) Validate() error {
	var errs []error
	l := s.Limits.withDefaults()
	for name, value := range map[string]int64{
		"requests":            int64(l.Requests),
		"held":                int64(l.Held),
		"hold time":           int64(l.HoldTime),
		"kept bytes":          l.KeptBytes,
		"kept body":           l.KeptBody,
		"header bytes":        int64(l.HeaderBytes),
		"header time":         int64(l.HeaderTime),
		"slow":                int64(l.Slow),
		"idle":                int64(l.Idle),
		"warming min bytes":   s.Warming.MinBytes,
		"warming queue bytes": s.Warming.QueueBytes,
		"warming queue":       int64(s.Warming.Queue),
		"warming concurrency": int64(s.Warming.Concurrency),
	} {
		if value < 0 {
			errs = append(errs, fmt.Errorf("gate: %s is negative: omit it to use the default", name))
		}
	}
	if len(s.Routes) > maxRoutes {
		errs = append(errs, fmt.Errorf("gate: %d routes: at most %d are allowed", len(s.Routes), maxRoutes))
	}
	for i, r := range s.Routes {
		if r.Path != "" && !strings.HasPrefix(r.Path, "/") {
			errs = append(errs,
				fmt.Errorf("gate: path %q of route %d must begin with /: write it as clients request it", r.Path, i))
		}
		if r.Host != "" && strings.ContainsAny(r.Host, ":/ ") {
			errs = append(errs,
				fmt.Errorf("gate: host %q of route %d is not a host name: omit the scheme, port and path", r.Host, i))
		}
		if r.StripPath && strings.Trim(r.Path, "/") == "" {
			errs = append(errs, fmt.Errorf("gate: route %d strips its path prefix but has no path: set one", i))
		}
		if !r.Resume.Valid() {
			errs = append(errs, fmt.Errorf(
				"gate: unknown resume mode %q in route %d: use auto, always, off, same or any, or leave it out",
				r.Resume, i,
			))
		}
		if r.Standbys && r.Warm {
			errs = append(errs, fmt.Errorf(
				"gate: route %d has both standbys and warm: warming needs requests that the primary serves",
				i,
			))
		}
		if len(r.Group) > hastate.MaxNameBytes {
			errs = append(errs, fmt.Errorf("gate: group of route %d is longer than %d bytes", i, hastate.MaxNameBytes))
		}
	}
	if !s.Resume.Valid() {
		errs = append(errs,
			fmt.Errorf("gate: unknown resume mode %q: use auto, always, off, same or any, or leave it out", s.Resume))
	}
	for i, p := range s.TrustedProxies {
		if !p.IsValid() || p.Addr().Is4In6() {
			errs = append(errs, fmt.Errorf(
				"gate: trusted proxy %d (%s) is not an IPv4 or IPv6 CIDR range: write it as 10.0.0.0/8 or fd00::/8",
				i, p,
			))
		}
	}
	if len(s.Group) > hastate.MaxNameBytes {
		errs = append(errs, fmt.Errorf("gate: group is longer than %d bytes", hastate.MaxNameBytes))
	}
	if s.TLS != nil && len(s.TLS.Certificates) == 0 {
		errs = append(errs, errors.New("gate: TLS without a certificate: specify a certificate and key"))
	}
	return errors.Join(append(errs, s.validateOptions())...)
}

// validateChoice checks the options that select a group's server or a model.
func (r Route) validateChoice() error {
	switch {
	case r.Balance != "" && r.Balance != BalanceSpread && r.Balance != BalanceSpill:
		return fmt.Errorf("unknown balance mode %q: use %s or %s, or leave it out",
			r.Balance, BalanceSpread, BalanceSpill)
	case r.Balance != "" && r.Standbys:
		return errors.New("balance already uses the standbys: remove standbys")
	case strings.Contains(strings.TrimSuffix(r.Model, "*"), "*"):
		return fmt.Errorf("model %q may have * only at its end", r.Model)
	case strings.ContainsAny(r.ServedModel, "*\r\n"):
		return fmt.Errorf("served_model %q must be the one name that the server knows: put patterns in model",
			r.ServedModel)
	}
	return nil
}

// validateOptions checks the fallback, client limits and path rule of each route.
func (s *Settings) validateOptions() error {
	errs := []error{s.validateResponses()}
	protected := false
	for i, r := range s.allRoutes() {
		name := fmt.Sprint("route ", i)
		if i == len(s.Routes) {
			name = "the default route"
		} else if r.Host == "" &&
			strings.Trim(r.Path, "/") == "" &&
			(s.Warm || s.StoreResponses || s.Balance != "" || s.Fallback != nil || s.Clients != nil) {
			errs = append(errs, fmt.Errorf("gate: %s matches every request, so balance, warm, store_responses, "+
				"fallback and client limits of the default route have no effect: set them in %[1]s",
				name))
		}
		if err := r.validateChoice(); err != nil {
			errs = append(errs, fmt.Errorf("gate: %s: %w", name, err))
		}
		if r.Fallback != nil {
			if err := r.Fallback.validate(); err != nil {
				errs = append(errs, fmt.Errorf("gate: fallback of %s: %w", name, err))
			}
		}
		if r.Clients != nil {
			if _, err := r.Clients.newTable(s); err != nil {
				errs = append(errs, fmt.Errorf("gate: client limits of %s: %w", name, err))
			}
		}
		protected = protected || r.Protect
	}
	for kind, paths := range map[string][]string{"allowed": s.AllowPaths, "denied": s.DenyPaths} {
		if _, err := inference.Parse(paths...); err != nil {
			errs = append(errs, fmt.Errorf("gate: %s paths: %w", kind, err))
		} else if len(paths) > 0 && !protected {
			errs = append(errs,
				fmt.Errorf("gate: %s paths have no effect without protect: turn it on, or remove them", kind))
		}
	}
	return errors.Join(errs...)
}

func (s *Settings) validateResponses() error {
	const maxTTL = 10 * 365 * 24 * time.Hour
	l := s.Responses
	if l.TTL < 0 || l.TTL > maxTTL || l.Quota < 0 {
		return errors.New("gate: the responses TTL must be between 0 and 10 years, and the quota must not be negative")
	}
	if l != (ResponseLimits{}) && !s.StoresResponses() {
		return errors.New(
			"gate: the responses TTL and quota have no effect without store_responses: turn it on, or remove them",
		)
	}
	return nil
}

func (f *Fallback) validate() error {
	for i, name := range f.Targets {
		switch {
		case strings.Contains(name, "://") && i < len(f.Targets)-1:
			return errors.New("a URL is the last resort: list at most one, at the end")
		case strings.Contains(name, "://"):
			return clientside.ValidateFallbackURL(name)
		case name != FallbackStandby && name != FallbackLocal:
			return fmt.Errorf("unknown target %q: use %s, %s or a URL such as https://api.example.org/v1",
				name, FallbackStandby, FallbackLocal)
		case slices.Contains(f.Targets[:i], name):
			return fmt.Errorf("%s is listed twice", name)
		}
	}
	if f.Authorization != nil || f.Model != "" {
		return errors.New("an API key or model name needs a URL among the targets")
	}
	if len(f.Targets) == 0 {
		return errors.New("there is no target")
	}
	return nil
}
