// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/node"
)

// config turns what people wrote into what the node takes.
func (o Gate) config() (node.GateConfig, error) {
	c := node.GateConfig{
		Listen:         o.Listen,
		Advertise:      o.Advertise,
		StopTimeout:    o.StopTimeout,
		Group:          o.Group,
		AccessLog:      o.AccessLog,
		Limits:         proxy.Limits(o.Limits),
		Resume:         resume.Mode(o.Resume),
		StreamText:     !o.BufferText,
		StoreResponses: o.StoreResponses,
		Responses:      proxy.ResponseLimits{TTL: o.ResponsesTTL, Quota: o.ResponsesQuota},
		Warm:           o.Warm,
		Warming:        proxy.Warming(o.Warming),
	}
	for _, text := range o.TrustedProxies {
		prefix, err := input.Prefix(text)
		if err != nil {
			return c, fmt.Errorf("gate trusted proxies: %w", err)
		}
		c.TrustedProxies = append(c.TrustedProxies, prefix)
	}
	defaults, err := Route{
		Fallback:        o.Fallback,
		FallbackKeyFile: o.FallbackKeyFile,
		FallbackModel:   o.FallbackModel,
		Client:          o.Client,
	}.route()
	if err != nil {
		return c, fmt.Errorf("gate: %w", err)
	}
	c.Fallback = defaults.Fallback
	c.Clients = defaults.Clients
	c.Protect = isOn(o.Protect)
	c.AllowPaths = o.AllowPaths
	c.IgnoreGroupHeader = o.IgnoreGroupHeader
	c.DenyPaths = o.DenyPaths
	c.Balance = proxy.Balance(input.Keyword(o.Balance))
	if o.APIKeysFile != "" && o.Listen != "" {
		c.APIKeys, err = proxy.OpenAPIKeys(o.APIKeysFile)
		if err != nil {
			return c, fmt.Errorf("gate: %w", err)
		}
	}
	for i, r := range o.Routes {
		route, err := r.route()
		if err != nil {
			return c, fmt.Errorf("gate: route %d: %w", i, err)
		}
		c.Routes = append(c.Routes, route)
	}
	c.Groups = o.groups()
	if o.TLS == (GateTLS{}) {
		return c, nil
	}
	if o.TLS.Cert == "" || o.TLS.Key == "" {
		return c, errors.New("gate TLS needs both cert and key")
	}
	c.Certificate, err = node.OpenCertificate(node.CertificateFiles{
		// Gates know each other all the same, and the node has a vote.
		Cert: o.TLS.Cert, Key: o.TLS.Key, EvenExpired: true,
	}, nil)
	if err != nil {
		return c, fmt.Errorf("gate: %w", err)
	}
	c.TLS = c.Certificate.Serving()
	return c, nil
}

// groups returns the groups that have a base URL, or nil. A gate that passes only inference
// requests has no other use for those URLs, so all groups of its routes get one.
func (o Gate) groups() map[string]proxy.GroupPaths {
	groups := map[string]proxy.GroupPaths{}
	for _, route := range o.Routes {
		if group := cmp.Or(route.Group, o.Group); isOn(o.Protect) && group != "" {
			groups[group] = proxy.GroupPaths{}
		}
	}
	for group, paths := range o.Groups {
		groups[group] = proxy.GroupPaths(paths)
	}
	if len(groups) == 0 {
		return nil
	}
	return groups
}

// route converts the options and reads the fallback's API key.
func (o Route) route() (proxy.Route, error) {
	r := proxy.Route{
		Host:      o.Host,
		Path:      o.Path,
		Group:     o.Group,
		StripPath: o.StripPath,
		Standbys:  o.Standbys,
		Resume:    o.Resume,
		Warm:      o.Warm,
		Protect:   o.Protect,
	}
	r.Model = strings.TrimSpace(o.Model)
	r.Balance = proxy.Balance(input.Keyword(o.Balance))
	r.ServedModel = strings.TrimSpace(o.ServedModel)
	r.StoreResponses = o.StoreResponses
	if o.Client != (ClientLimits{}) {
		r.Clients = new(proxy.ClientLimits(o.Client))
	}
	if len(o.Fallback) == 0 && o.FallbackKeyFile == "" && o.FallbackModel == "" {
		return r, nil
	}
	r.Fallback = &proxy.Fallback{Model: o.FallbackModel}
	for _, target := range o.Fallback {
		if !strings.Contains(target, "://") {
			target = input.Keyword(target)
		}
		r.Fallback.Targets = append(r.Fallback.Targets, target)
	}
	if o.FallbackKeyFile != "" {
		key, err := preset.OpenKey(o.FallbackKeyFile)
		if err != nil {
			return r, fmt.Errorf("fallback: %w", err)
		}
		if key.HeaderName() != "Authorization" {
			return r, fmt.Errorf("fallback: %s names a header: write only the key into it", o.FallbackKeyFile)
		}
		r.Fallback.Authorization = key.Header
	}
	return r, nil
}
