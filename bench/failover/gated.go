// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// gated describes a cluster whose clients use the gates.
type gated struct {
	// routes is gate.routes in YAML. A feature is on under withPath and off under withoutPath.
	routes string
	// instance returns the flags that attach a host's model server.
	instance func(c *cluster, h *host) []string
	// server is the command of a host's model server. It is nil if the node starts the server itself.
	server func(h *host) []string
}

// The prefixes of the two routes that are compared.
const withPath, withoutPath = "/with", "/without"

// Comparison holds the times of one case with and without a feature, a pair for each round.
type Comparison struct {
	Case      string    `json:"case"`
	WithMs    []float64 `json:"with_ms"`
	WithoutMs []float64 `json:"without_ms"`
}

func (c *Comparison) add(progress io.Writer, with, without time.Duration) {
	c.WithMs, c.WithoutMs = append(c.WithMs, ms(with)), append(c.WithoutMs, ms(without))
	fmt.Fprintf(progress, "%s %d: with %.0f ms, without %.0f ms\n", c.Case, len(c.WithMs), ms(with), ms(without))
}

// Median returns the p50 of values, which must not be empty.
func Median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// withGates starts a cluster in dir, runs measure, and stops the cluster.
func withGates(ctx context.Context, o Options, dir string, g gated, measure func(*cluster) error) (err error) {
	if err := os.WriteFile(gateConfig(dir), []byte("gate:\n  routes: "+g.routes+"\n"), 0o600); err != nil {
		return fmt.Errorf("write the configuration: %w", err)
	}
	unix.Sync() // earlier writes, such as a build, must not delay the log
	o.gated = &g
	c, err := start(ctx, o, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.stop()) }()
	if err := measure(c); err != nil {
		return fmt.Errorf("%w%s", err, c.tails())
	}
	return nil
}

func gateConfig(dir string) string { return filepath.Join(dir, "hanode.yaml") }

// survivor returns a host that is not the primary's, for the client's gate.
func (c *cluster) survivor(primary *host) *host {
	return c.Hosts[(slices.Index(c.Hosts, primary)+1)%len(c.Hosts)]
}

// complete sends a completion request to a route of a host's gate. Any status but 200 is an error.
func (c *cluster) complete(ctx context.Context, h *host, route, body string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+h.Gate+route+"/v1/completions", strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	res, err := c.web.Transport.RoundTrip(req) // without the client's short timeout
	if err != nil {
		return nil, err
	}
	if res.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(res.Body, maxAnswer)) // only for the error
		return nil, errors.Join(fmt.Errorf("the gate of %s responded %s: %s", h.ID, res.Status, text), res.Body.Close())
	}
	return res, nil
}
