// SPDX-License-Identifier: Apache-2.0

// Package routers configures vLLM's router and the LiteLLM proxy for the benchmarks: with retries, with
// health checks as frequent as they allow, and without telemetry.
package routers

import (
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/base/proc"
)

// The names of the routers, and of their programs.
const VLLM, LiteLLM = "vllm-router", "litellm"

// Key is the API key for clients. LiteLLM does not start without one.
var Key = "sk-" + rand.Text() + rand.Text()

// Config describes one router.
type Config struct {
	// Env is a Python environment with requirements.txt, and Dir a directory for the router's files.
	Env, Dir string
	// Listen and Servers are host:port. Model is the name that clients and servers use.
	Listen, Model string
	Servers       []string
}

const vllmFlags = `--log-level error --worker-startup-check-interval 1 --retry-max-retries 5
	--health-check-interval-secs 1 --health-check-timeout-secs 1 --health-failure-threshold 1 --health-success-threshold 1
	--cb-failure-threshold 1 --cb-success-threshold 1 --cb-timeout-duration-secs 1`

const litellmSettings = `router_settings: {routing_strategy: simple-shuffle, num_retries: 3, allowed_fails: 1, cooldown_time: 2}
general_settings: {background_health_checks: true, health_check_interval: 1, enable_health_check_routing: true}
litellm_settings: {telemetry: false, drop_params: true}
model_list:
`

const litellmServer = `  - model_name: %[1]q
    litellm_params: {model: "hosted_vllm/%[1]s", api_base: "http://%[2]s/v1", api_key: none}
    model_info: {health_check_timeout: 1}
`

// Spec returns the process of the named router.
func (c Config) Spec(name string) (proc.Spec, error) {
	host, port, err := net.SplitHostPort(c.Listen)
	if err != nil {
		return proc.Spec{}, err
	}
	spec := proc.Spec{Name: name, Path: filepath.Join(c.Env, "bin", name), Args: []string{"--host", host, "--port", port}, Env: []string{
		"HOME=" + c.Dir, "PYTHONDONTWRITEBYTECODE=", "DO_NOT_TRACK=1", "HF_HUB_OFFLINE=1", "LITELLM_LOCAL_MODEL_COST_MAP=True",
		"LITELLM_LOCAL_ANTHROPIC_BETA_HEADERS=True", "LITELLM_MODE=PRODUCTION", "LITELLM_LOG=ERROR", "LITELLM_MASTER_KEY=" + Key,
	}}
	if name == VLLM {
		metrics, err := proc.Ports(1)
		if err != nil {
			return spec, err
		}
		spec.Args = append(append(spec.Args, strings.Fields(vllmFlags)...), "--prometheus-port", strconv.Itoa(metrics[0]), "--worker-urls")
		for _, server := range c.Servers {
			spec.Args = append(spec.Args, "http://"+server)
		}
		return spec, nil
	}
	file, config := filepath.Join(c.Dir, "litellm.yaml"), []byte(litellmSettings)
	for _, server := range c.Servers {
		config = fmt.Appendf(config, litellmServer, c.Model, server)
	}
	spec.Args = append(spec.Args, "--config", file)
	return spec, os.WriteFile(file, config, 0o600)
}
