// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/clientside/fallbackurl"
	"github.com/hastate/hastate/internal/gate/inference"
)

// maxRoutes bounds the list, which each request searches.
const maxRoutes = 1000

// Validate checks what can be checked without I/O. It returns all errors, and each says what to do.
func (s Settings) Validate() error {
	errs := s.validateLimits()

	if len(s.Routes) > maxRoutes {
		errs = append(errs, fmt.Errorf("gate: %d routes: at most %d are allowed", len(s.Routes), maxRoutes))
	}
	for i, route := range s.Routes {
		errs = append(errs, route.validate(i)...)
	}

	for _, mode := range []resume.Mode{s.Resume, s.InferenceResume} {
		if !mode.Valid() {
			errs = append(errs,
				fmt.Errorf("gate: unknown resume mode %q: use auto, always, off, same or any, or leave it out", mode))
		}
	}
	for i, prefix := range s.TrustedProxies {
		if !prefix.IsValid() || prefix.Addr().Is4In6() {
			errs = append(errs, fmt.Errorf(
				"gate: trusted proxy %d (%s) is not an IPv4 or IPv6 CIDR range: write it as 10.0.0.0/8 or fd00::/8",
				i, prefix,
			))
		}
	}
	if len(s.Group) > hastate.MaxNameBytes {
		errs = append(errs, fmt.Errorf("gate: group is longer than %d bytes", hastate.MaxNameBytes))
	}
	if s.TLS != nil && len(s.TLS.Certificates) == 0 {
		errs = append(errs, errors.New("gate: TLS without a certificate: specify a certificate and key"))
	}

	errs = append(errs, s.validateGroups()...)
	errs = append(errs, s.validateOptions())
	return errors.Join(errs...)
}

// validateLimits returns an error for each negative field of Limits and Warming.
func (s *Settings) validateLimits() []error {
	limits := s.Limits.withDefaults()
	values := map[string]int64{
		"requests":            int64(limits.Requests),
		"held":                int64(limits.Held),
		"hold time":           int64(limits.HoldTime),
		"kept bytes":          limits.KeptBytes,
		"kept body":           limits.KeptBody,
		"spool bytes":         limits.SpoolBytes,
		"spool body":          limits.SpoolBody,
		"header bytes":        int64(limits.HeaderBytes),
		"header time":         int64(limits.HeaderTime),
		"slow":                int64(limits.Slow),
		"idle":                int64(limits.Idle),
		"warming min bytes":   s.Warming.MinBytes,
		"warming queue bytes": s.Warming.QueueBytes,
		"warming queue":       int64(s.Warming.Queue),
		"warming concurrency": int64(s.Warming.Concurrency),
	}

	var errs []error
	for name, value := range values {
		if value < 0 {
			errs = append(errs, fmt.Errorf("gate: %s is negative: omit it to use the default", name))
		}
	}
	return errs
}

// validate checks the fields that only a configured route has. i is its index, for the messages.
func (r Route) validate(i int) []error {
	var errs []error
	if r.Path != "" && !strings.HasPrefix(r.Path, "/") {
		errs = append(errs,
			fmt.Errorf("gate: path %q of route %d must begin with /: write it as clients request it", r.Path, i))
	}
	if strings.ContainsAny(r.Host, ":/ ") {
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
		errs = append(errs,
			fmt.Errorf("gate: route %d has both standbys and warm: warming needs requests that the primary serves", i))
	}
	if len(r.Group) > hastate.MaxNameBytes {
		errs = append(errs, fmt.Errorf("gate: group of route %d is longer than %d bytes", i, hastate.MaxNameBytes))
	}
	return errs
}

// validateGroups checks the names and the paths of Groups.
func (s *Settings) validateGroups() []error {
	var errs []error
	for _, group := range slices.Sorted(maps.Keys(s.Groups)) {
		if group == "" || len(group) > hastate.MaxNameBytes {
			errs = append(errs, fmt.Errorf("gate: a name in groups must have 1 to %d bytes", hastate.MaxNameBytes))
		}
		if _, err := inference.Parse(s.Groups[group].Paths...); err != nil {
			errs = append(errs, fmt.Errorf("gate: paths of %s: %w", group, err))
		}
		if _, err := inference.Parse(s.Groups[group].Stateless...); err != nil {
			errs = append(errs, fmt.Errorf("gate: stateless paths of %s: %w", group, err))
		}
	}
	return errs
}

// validateOptions checks the response store, the path rules, and the options of each route,
// including the default route.
func (s *Settings) validateOptions() error {
	errs := []error{s.validateResponses()}

	defaultHasOptions := s.Warm || s.StoreResponses || s.Balance != "" || s.Fallback != nil
	defaultHasLimits := s.Clients != nil
	anyProtected := s.ProtectInference
	for i, route := range s.allRoutes() {
		name := fmt.Sprint("route ", i)
		isDefault := i == len(s.Routes)
		if isDefault {
			name = "the default route"
		}

		hidesDefault := !isDefault && route.matchesAnyURL()
		if hidesDefault && (defaultHasOptions || defaultHasLimits) {
			errs = append(errs, fmt.Errorf("gate: %s matches every request, so balance, warm, store_responses, "+
				"fallback and client limits of the default route have no effect: set them in %[1]s",
				name))
		}
		errs = append(errs, s.validateRouteOptions(route, name)...)
		anyProtected = anyProtected || route.Protect
	}

	errs = append(errs,
		validatePaths("allowed", s.AllowPaths, anyProtected),
		validatePaths("denied", s.DenyPaths, anyProtected))
	return errors.Join(errs...)
}

// validateRouteOptions checks a route's choice of server and model, its fallback and its client
// limits.
func (s *Settings) validateRouteOptions(route Route, name string) []error {
	var errs []error
	if err := route.validateChoice(); err != nil {
		errs = append(errs, fmt.Errorf("gate: %s: %w", name, err))
	}
	if route.Fallback != nil {
		if err := validateFallback(route.Fallback); err != nil {
			errs = append(errs, fmt.Errorf("gate: fallback of %s: %w", name, err))
		}
	}
	if route.Clients != nil {
		if _, err := route.Clients.newTable(s); err != nil {
			errs = append(errs, fmt.Errorf("gate: client limits of %s: %w", name, err))
		}
	}
	return errs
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

// validatePaths checks AllowPaths or DenyPaths, which apply only to protected routes. kind names
// the list in the messages.
func validatePaths(kind string, paths []string, anyProtected bool) error {
	if _, err := inference.Parse(paths...); err != nil {
		return fmt.Errorf("gate: %s paths: %w", kind, err)
	}
	if len(paths) > 0 && !anyProtected {
		return fmt.Errorf("gate: %s paths have no effect without protect: turn it on, or remove them", kind)
	}
	return nil
}

// validateResponses checks the limits of the response store.
func (s *Settings) validateResponses() error {
	const maxTTL = 10 * 365 * 24 * time.Hour
	limits := s.Responses
	if limits.TTL < 0 || limits.TTL > maxTTL || limits.Quota < 0 {
		return errors.New("gate: the responses TTL must be between 0 and 10 years, and the quota must not be negative")
	}
	if limits != (ResponseLimits{}) && !s.StoresResponses() {
		return errors.New(
			"gate: the responses TTL and quota have no effect without store_responses: turn it on, or remove them",
		)
	}
	return nil
}

// validateFallback checks a fallback's targets, and that its other fields have a URL to apply to.
func validateFallback(f *Fallback) error {
	for i, target := range f.Targets {
		isURL := strings.Contains(target, "://")
		switch {
		case isURL && i < len(f.Targets)-1:
			return errors.New("a URL is the last resort: list at most one, at the end")
		case isURL:
			return fallbackurl.Validate(target)
		case target != FallbackStandby && target != FallbackLocal:
			return fmt.Errorf("unknown target %q: use %s, %s or a URL such as https://api.example.org/v1",
				target, FallbackStandby, FallbackLocal)
		case slices.Contains(f.Targets[:i], target):
			return fmt.Errorf("%s is listed twice", target)
		}
	}

	// The loop has returned if there is a URL.
	if f.Authorization != nil || f.Model != "" {
		return errors.New("an API key or model name needs a URL among the targets")
	}
	if len(f.Targets) == 0 {
		return errors.New("there is no target")
	}
	return nil
}
