// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hastate/hastate/gate/internal/inference"
)

// allRoutes returns the configured routes followed by the default route.
func (s *Settings) allRoutes() []Route {
	routes := append(slices.Clone(s.Routes), s.defaultRoute(""))
	for i := range routes {
		routes[i].Group = cmp.Or(routes[i].Group, s.Group)
	}
	return routes
}

// validateChoice checks the options that select a group's server or a model.
func (r Route) validateChoice() error {
	switch {
	case r.Balance != "" && r.Balance != BalanceSpread && r.Balance != BalanceSpill:
		return fmt.Errorf("unknown balance mode %q: use %s or %s, or leave it out", r.Balance, BalanceSpread, BalanceSpill)
	case r.Balance != "" && r.Standbys:
		return errors.New("balance already uses the standbys: remove standbys")
	case strings.Contains(strings.TrimSuffix(r.Model, "*"), "*"):
		return fmt.Errorf("model %q may have * only at its end", r.Model)
	case strings.ContainsAny(r.ServedModel, "*\r\n"):
		return fmt.Errorf("served_model %q must be the one name that the server knows: put patterns in model", r.ServedModel)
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
		} else if r.Host == "" && strings.Trim(r.Path, "/") == "" && (s.Warm || s.StoreResponses || s.Balance != "" || s.Fallback != nil || s.Clients != nil) {
			errs = append(errs, fmt.Errorf("gate: %s matches every request, so balance, warm, store_responses, fallback and client limits of the default route have no effect: set them in %[1]s", name))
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
			errs = append(errs, fmt.Errorf("gate: %s paths have no effect without protect: turn it on, or remove them", kind))
		}
	}
	return errors.Join(errs...)
}
