// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"time"
)

// Defaults of Config.
const (
	DefaultModel = "fake-1b"
	DefaultSlots = 8
	// anyPort is for tests; the program has the ports of the real servers.
	anyPort = "127.0.0.1:0"
)

// Bounds of Config.
const (
	maxSlots  = 1 << 12
	maxQueue  = 1 << 16
	maxModels = 1 << 8
)

// dialects are all that it speaks.
var dialects = map[string]*dialect{
	"vllm": &vllm, "sglang": &sglang, "triton": &triton, "tgi": &tgi, "llamacpp": &llamacpp, "ollama": &ollama,
	"mlserver": &mlserver, "torchserve": &torchserve, "rayserve": &rayserve, "oip": &oip, "openai": &openai,
}

// Dialects are the names of all dialects, sorted.
func Dialects() []string { return slices.Sorted(maps.Keys(dialects)) }

// Config says which server is played, and how. The zero value, but for Dialect, is a healthy one on
// free ports of this machine that answers as fast as it can.
type Config struct {
	// Dialect is one of Dialects.
	Dialect string
	// HTTP is the address of the API, Metrics and Management of the ports that some servers have
	// besides, Control of the one that no real server has. Empty: a free port on loopback.
	HTTP, Metrics, Management, Control string
	// Listen opens each of those ports in place of the kernel, for example on an in-memory network.
	// A port then queues the connections that the real server refuses while it loads. Nil: TCP.
	Listen func(address string) (net.Listener, error)
	// Models are those that the server knows. The first is loaded at the start. Empty:
	// DefaultModel.
	Models []string
	// Parameters is the size of the weights that llama.cpp reports; 0: it reports none.
	Parameters int
	// Slots are requests that run at the same time; 0: DefaultSlots.
	Slots int
	// Queue bounds the requests that wait; 0: as the real server does, which is mostly without a
	// bound.
	Queue int
	// Options are parts that the real server has only if they are switched on, by the name of its
	// flag; see Options.
	Options []string
	// Grace is how long requests may finish after SIGTERM; 0: as in the real server, negative: they
	// are cut at once.
	Grace time.Duration
	// Hurry makes the waits that are built into the real server so many times shorter, such as the
	// second that each health check of SGLang takes; 0: 1.
	Hurry float64
	// Fault is how it behaves at first.
	Fault Fault
	// Journal is a file that gets the X-Request-Id of each request that has one, on a line of its
	// own, before the engine begins it: what was begun is known also when the process was killed.
	// Empty: none.
	Journal string
	// Logger; nil: none.
	Logger *slog.Logger
}

// Options are the values of Config.Options that a dialect has.
func Options(name string) []string {
	if d := dialects[name]; d != nil {
		return slices.Clone(d.options)
	}
	return nil
}

// withDefaults fills in what was left out.
func (c Config) withDefaults() Config {
	for _, address := range []*string{&c.HTTP, &c.Metrics, &c.Management, &c.Control} {
		if *address == "" {
			*address = anyPort
		}
	}
	if len(c.Models) == 0 {
		c.Models = []string{DefaultModel}
	}
	if c.Slots == 0 {
		c.Slots = DefaultSlots
	}
	if c.Hurry == 0 {
		c.Hurry = 1
	}
	if d := dialects[c.Dialect]; d != nil {
		if c.Queue == 0 {
			c.Queue = d.queue
		}
		if c.Grace == 0 {
			c.Grace = d.grace
		}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Validate says all that is wrong.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	need := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	d := dialects[c.Dialect]
	need(d != nil, "dialect %q is not known: use one of %s", c.Dialect, strings.Join(Dialects(), ", "))
	for _, o := range c.Options {
		need(d == nil || slices.Contains(d.options, o), "%s has no option %q: it has %q",
			c.Dialect, o, Options(c.Dialect))
	}
	for _, address := range []string{c.HTTP, c.Metrics, c.Management, c.Control} {
		_, _, err := net.SplitHostPort(address)
		need(err == nil, "address %q must be host:port", address)
	}
	need(c.Slots > 0 && c.Slots <= maxSlots, "slots %d must be between 1 and %d", c.Slots, maxSlots)
	need(c.Queue >= 0 && c.Queue <= maxQueue, "queue %d must be between 0 and %d", c.Queue, maxQueue)
	need(len(c.Models) <= maxModels && !slices.Contains(c.Models, ""), "models must be at most %d names", maxModels)
	need(c.Hurry > 0, "hurry %v must be above 0", c.Hurry)
	errs = append(errs, c.Fault.Validate())
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("fake engine: %w", err)
	}
	return nil
}

// Parse reads command-line arguments, without the name of the program. flag.ErrHelp if they ask for
// help, which is written to out.
func Parse(args []string, out io.Writer) (Config, error) {
	var c Config
	var models, options string
	var latency, prefill, load time.Duration
	flags := flag.NewFlagSet("fakeengine", flag.ContinueOnError)
	flags.SetOutput(out)
	flags.StringVar(&c.Dialect, "dialect", "vllm", "the `server` that it plays: "+strings.Join(Dialects(), ", "))
	flags.StringVar(&c.HTTP, "http", "127.0.0.1:8000", "address of its API, `host:port`")
	flags.StringVar(&c.Metrics, "metrics", "127.0.0.1:8002",
		"address of its metrics, if the server has a port for them")
	flags.StringVar(&c.Management, "management", "127.0.0.1:8081",
		"address of its management API, if the server has a port for it")
	flags.StringVar(&c.Control, "control", "127.0.0.1:8099",
		"address where faults are injected: GET, POST and DELETE /fault, GET /requests")
	flags.StringVar(&models, "models", DefaultModel,
		"`names` of the models that it knows, comma-separated; the first is loaded")
	flags.StringVar(&options, "options", "",
		"parts of the server that have to be switched on, comma-separated, such as enable-sleep-mode for vllm")
	flags.IntVar(&c.Slots, "slots", DefaultSlots, "requests that run at the same time")
	flags.IntVar(&c.Queue, "queue", 0, "requests that may wait (0: as the server does)")
	flags.DurationVar(&c.Grace, "grace", 0,
		"how long requests may finish after SIGTERM (0: as the server does, negative: not at all)")
	flags.Float64Var(&c.Hurry, "hurry", 1, "makes the waits that are built into the server so many times shorter")
	flags.StringVar(&c.Journal, "journal", "", "`file` that gets the X-Request-Id of each request before it is begun")
	flags.DurationVar(&latency, "latency", 0, "added to every answer")
	flags.DurationVar(&prefill, "prefill-per-token", time.Millisecond, "time to read one token of a prompt")
	flags.Float64Var(&c.Fault.TokensPerSecond, "tokens-per-second", 50, "of each request (0: as fast as it can)")
	flags.DurationVar(&load, "load-time", 0, "how long it takes to load a model")
	flags.BoolVar(&c.Fault.LoadFails, "load-fails", false, "no model can be loaded")
	flags.BoolVar(&c.Fault.Saturated, "saturated", false, "others fill all slots and the queue")
	flags.BoolVar(&c.Fault.Sleep, "sleep", false, "begin asleep")
	flags.StringVar(&c.Fault.Hang, "hang", "", "engine: it hangs and its API answers; all: nothing answers")
	flags.StringVar(&c.Fault.Broken, "broken", "", "`model` that fails each request; *: each model")
	flags.StringVar(&c.Fault.Digest, "digest", "", "shown in place of the model's own")
	flags.StringVar(&c.Fault.Metrics, "metrics-page", "", "endless, garbage or missing")
	flags.Usage = func() {
		fmt.Fprintln(out,
			"fakeengine answers as a well-known model server does, without a model, and breaks on demand.")
		flags.PrintDefaults()
		fmt.Fprintf(
			out,
			"\nFaults, at any time: curl -X POST %s/fault -d '{\"hang\": \"engine\"}'; -X DELETE ends them.\n",
			c.Control,
		)
		for _, fault := range faults {
			fmt.Fprintf(out, "  %-18s %s\n", fault.key, fault.does)
		}
	}
	if err := flags.Parse(args); err != nil {
		return Config{}, err
	}
	if flags.NArg() > 0 {
		return Config{}, fmt.Errorf("unexpected argument %q: all settings are flags", flags.Arg(0))
	}
	c.Fault.Latency = Duration(latency)
	c.Fault.PrefillPerToken = Duration(prefill)
	c.Fault.LoadTime = Duration(load)
	c.Models = strings.Split(models, ",")
	if options != "" {
		c.Options = strings.Split(options, ",")
	}
	return c, c.Validate()
}
