// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/hastate/hastate"
)

// FetchMetrics returns a server's Prometheus metrics, from Config.Metrics or from where servers of
// this kind have them.
func FetchMetrics(ctx context.Context, kind string, cfg Config) ([]byte, error) {
	c, err := newClient(cfg)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close() }()
	address := cmp.Or(cfg.Metrics, c.base+"/metrics")
	switch kind {
	case "triton":
		address, err = c.besides(lacks(kind), 8000, 8002)
	case "mlserver", "torchserve":
		address, err = c.besides(lacks(kind), 8080, 8082)
	case "http": // the target is a health URL
		target, _ := parseURL(cfg.Target)
		address = target.ResolveReference(&url.URL{Path: "/metrics"}).String()
	}
	if err != nil {
		return nil, err
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()
	resp, err := c.send(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s returned %d", resp.Request.URL.Path, resp.StatusCode)
	}
	page, err := io.ReadAll(io.LimitReader(resp.Body, maxMetrics+1))
	if len(page) > maxMetrics {
		return nil, &hastate.LimitError{Limit: "page of metrics, in bytes", Maximum: maxMetrics, Actual: maxMetrics + 1}
	}
	return page, err
}
