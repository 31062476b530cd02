// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/bench/initdir"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/launch"
)

const (
	model                   = "fake-1b"
	serverPort, metricsPort = 8000, 7101
	startTimeout            = 2 * time.Minute
)

// host is a loopback address with its processes.
type host struct {
	ip             string
	urls           []string
	nodes, servers []*proc.Process
}

type cluster struct {
	Options
	procs  launch.Processes
	dir    initdir.Dir
	hosts  []*host
	client *http.Client
}

// describe places the hosts, and returns their fleet.yaml. Two hosts get a witness.
func (c *cluster) describe() string {
	var ips, urls []string
	subnet := initdir.Subnet()
	for i := range c.Hosts {
		h := &host{ip: fmt.Sprint(subnet, i+1)}
		for j := range c.PerHost {
			h.urls = append(h.urls, fmt.Sprintf("http://%s:%d", h.ip, serverPort+j))
		}
		c.hosts, ips, urls = append(c.hosts, h), append(ips, h.ip), append(urls, h.urls...)
	}
	servers := "urls: [" + strings.Join(urls, ", ") + "]"
	text := fmt.Sprintf("hosts: [%s]\nprofile: %s\nmodels: {default: {preset: vllm, %s}}\n", strings.Join(ips, ", "), c.Profile, servers)
	if c.Hosts == 2 {
		c.hosts = append(c.hosts, &host{ip: subnet + "3"})
		text += "witness: " + subnet + "3\n"
	}
	return text
}

// start starts all processes at once, and returns the seconds until they serve. Call stop even if it fails.
func (c *cluster) start(ctx context.Context) (seconds float64, err error) {
	if c.dir, err = initdir.WriteFleet(ctx, filepath.Join(c.Bin, "hactl"), c.Dir, c.describe()); err != nil {
		return 0, err
	}
	c.client = &http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: c.dir.Admin, MaxIdleConnsPerHost: 256}}
	run := func(list *[]*proc.Process, program string, args ...string) {
		p, startErr := c.procs.Start(proc.Spec{Name: program, Path: filepath.Join(c.Bin, program), Args: args})
		if err = errors.Join(err, startErr); startErr == nil {
			*list = append(*list, p)
		}
	}
	began := time.Now()
	for _, h := range c.hosts {
		for _, url := range h.urls {
			run(&h.servers, "fakeengine", "-http", strings.TrimPrefix(url, "http://"), "-control", h.ip+":0", "-slots", "16", "-tokens-per-second", "10")
		}
		config := c.dir.Path(h.ip + "/hanode.yaml")
		run(&h.nodes, "hanode", "run", "-c", config, "--data-dir", config+".data", "--gate-listen", h.ip+initdir.GatePort)
		others, _ := filepath.Glob(c.dir.Path(h.ip + "/*/hanode.yaml")) // the pattern is valid
		for _, config := range others {
			run(&h.nodes, "hanode", "run", "-c", config, "--data-dir", config+".data")
		}
	}
	if err != nil {
		return 0, err
	}
	return c.awaitServing(ctx, began)
}

func (c *cluster) stop() error { return errors.Join(c.procs.Kill(), os.RemoveAll(c.Dir)) }

// getAll joins the responses of the nodes' HTTP ports, from each host's node number first on.
func (c *cluster) getAll(ctx context.Context, path string, first int) (string, error) {
	var text strings.Builder
	for _, h := range c.hosts {
		for i := first; i < len(h.nodes); i++ {
			res, err := c.send(ctx, http.MethodGet, fmt.Sprintf("http://%s:%d%s", h.ip, metricsPort+i, path), "")
			if err == nil {
				_, err = io.Copy(&text, res.Body)
				err = errors.Join(err, res.Body.Close())
			}
			if err != nil {
				return "", fmt.Errorf("%w\n%s", err, h.nodes[i].Tail())
			}
		}
	}
	return text.String(), nil
}

// send returns an error unless the status is 200.
func (c *cluster) send(ctx context.Context, method, url, body string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header = http.Header{"Authorization": {"Bearer " + c.dir.Key}, "Content-Type": {"application/json"}}
	res, err := c.client.Do(req)
	if err == nil && res.StatusCode != http.StatusOK {
		return nil, errors.Join(fmt.Errorf("%s: %s", url, res.Status), res.Body.Close())
	}
	return res, err
}

// totals sums each metric without labels over the nodes, as in getAll.
func (c *cluster) totals(ctx context.Context, first int) (map[string]float64, error) {
	text, err := c.getAll(ctx, "/metrics", first)
	sums := map[string]float64{}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		if n, err := strconv.ParseFloat(value, 64); err == nil {
			sums[name] += n
		}
	}
	return sums, err
}
