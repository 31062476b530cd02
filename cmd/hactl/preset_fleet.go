// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/preset"
)

const (
	openAPITimeout  = 2 * time.Second
	maxOpenAPIBytes = 4 << 20
)

// fleetLines prints what makes a tested server a model in fleet.yaml.
func fleetLines(ctx context.Context, t table, presetName string, cfg preset.Config) {
	lines := []string{"preset: " + presetName, "command: " + exampleCommand(presetName)}
	switch {
	case presetName == "http":
		lines = append(lines, httpLines(ctx, cfg.Target)...)
	case presetName == "grpc-health":
		if cfg.Model != "" {
			lines = append(lines, "health: "+strconv.Quote(cfg.Model))
		}
		lines = append(lines, "stateless: [/PACKAGE.SERVICE/METHOD]"+statelessComment)
	case presetName == "tcp":
		lines = append(lines, "stateless: [/PATH]"+statelessComment)
	case cfg.Model != "":
		lines = append(lines, "model: "+strconv.Quote(cfg.Model))
	}
	if cfg.KeyFile != "" {
		lines = append(lines, "api_key_file: "+strconv.Quote(cfg.KeyFile))
	}

	t.line("")
	t.line("For fleet.yaml, with your values in place of the capitals:")
	t.line("models:")
	t.line("  NAME:")
	for _, line := range lines {
		t.line("    %s", line)
	}
}

const statelessComment = " # requests that may run twice; others go under paths"

// exampleCommand returns a command with the placeholder that init needs for a preset, if any.
func exampleCommand(presetName string) string {
	facts := kinds.Of(presetName).Init
	initSetsPort := len(facts.Launchers) > 0 || facts.AddressVariable != "" || facts.Ports.HTTP != ""
	if initSetsPort {
		return "COMMAND"
	}
	return "COMMAND --port {port}"
}

// healthPaths are the usual names of a health route, the best first.
var healthPaths = []string{"/readyz", "/ready", "/health", "/healthz", "/ping"}

// httpLines returns the keys health and paths for an HTTP server.
func httpLines(ctx context.Context, target string) (lines []string) {
	base, err := url.Parse(target)
	if err != nil {
		return nil
	}
	routes := openAPIRoutes(ctx, base)

	health := strings.TrimSuffix(base.Path, "/")
	for _, path := range healthPaths {
		if health == "" && slices.Contains(routes, "GET:"+path) {
			health = path
		}
	}
	if health != "" && health != "/health" {
		lines = append(lines, "health: "+health)
	}

	routes = slices.DeleteFunc(routes, func(route string) bool {
		path, isRead := strings.CutPrefix(route, "GET:")
		return isRead && (path == health || slices.Contains(healthPaths, path))
	})
	if len(routes) == 0 {
		return append(lines, "stateless: [/PATH]"+statelessComment)
	}
	return append(lines, `paths: ["`+strings.Join(routes, `", "`)+`"] # move those that may run twice to stateless`)
}

var (
	pathParameter = regexp.MustCompile(`[^/]*\{[^/]*`)
	// plainPath matches the paths that fleet.yaml accepts, except /.
	plainPath = regexp.MustCompile(`^(?:/(?:[\w-][\w.-]*|\*))+$`)
)

// openAPIRoutes returns the routes in a server's /openapi.json, such as POST:/jobs/*. FastAPI has
// that page. It returns nil for a server without it.
func openAPIRoutes(ctx context.Context, base *url.URL) (routes []string) {
	ctx, cancel := context.WithTimeout(ctx, openAPITimeout)
	defer cancel()
	page := url.URL{Scheme: base.Scheme, Host: base.Host, Path: "/openapi.json"}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, page.String(), http.NoBody)
	if err != nil {
		return nil
	}
	res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return nil
	}
	defer func() { _ = res.Body.Close() }()

	var description struct {
		Paths map[string]map[string]json.RawMessage `json:"paths"`
	}
	if err := json.NewDecoder(io.LimitReader(res.Body, maxOpenAPIBytes)).Decode(&description); err != nil {
		return nil
	}
	for _, path := range slices.Sorted(maps.Keys(description.Paths)) {
		pattern := pathParameter.ReplaceAllString(strings.TrimSuffix(path, "/"), "*")
		for _, method := range []string{"GET", "POST", "PUT", "PATCH", "DELETE"} {
			if description.Paths[path][strings.ToLower(method)] != nil && plainPath.MatchString(pattern) {
				routes = append(routes, method+":"+pattern)
			}
		}
	}
	return routes
}
