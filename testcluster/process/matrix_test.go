// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/hastate/hastate/internal/testutil/recording"
)

// TestVLLM and TestSGLang interrupt every kind of request with every fault, and print a table for
// each configuration. matrixCase.problems has the requirements.
func TestVLLM(t *testing.T)   { testMatrix(t, scriptedVLLM) }
func TestSGLang(t *testing.T) { testMatrix(t, scriptedSGLang) }

const (
	// liveWait is how long output that may be buffered gets to reach the client.
	liveWait = time.Second
	// drainWait is how long requests stay unfinished after SIGTERM. It exceeds the timeout that
	// init gives vLLM.
	drainWait = 8 * time.Second
	// resultTimeout exceeds the time to detect a hang with the default settings.
	resultTimeout = 3 * time.Minute
)

func (s scriptedServer) faults() []serverFault {
	return slices.Concat([]serverFault{{name: recording.Undisturbed}}, s.ownFaults, signalFaults)
}

func testMatrix(t *testing.T, server scriptedServer) {
	version, command := server.prepare(t)
	if *recordServers {
		recordServer(t, server, version, command)
		return
	}
	exceptions := readExceptions(t, server.title)
	for _, settings := range []string{defaultSettings, initSettings} {
		t.Run(settings, func(t *testing.T) {
			t.Parallel()
			c := startInitCluster(t, settings, server.name, command, nil)
			client := startMatrixClient(t, c.url, c.key, c.ca)
			table := matrixTable{cases: client.cases}
			for _, fault := range server.faults() {
				t.Run(fault.name, func(t *testing.T) {
					primary := c.settle(t)
					pid := primary.pid(t)
					rest := keepStepping(t, c.servers)
					tags := holdAll(t, client, primary, c.servers)
					awaitLive := func(mc matrixCase) bool {
						return mc.mustBeLive() && !exceptions.list(settings, mc.Name, fault.name, "buffered")
					}
					cells := interruptAll(t, client, tags, awaitLive, func() {
						rest()
						primary.inject(t, fault)
					}, primary, fault)
					for i, mc := range client.cases {
						for _, problem := range mc.problems(settings, fault.name, cells[i]) {
							if !exceptions.list(settings, mc.Name, fault.name, problem) {
								t.Errorf("%s: %s: %s", mc.Name, problem, cells[i].detail)
							}
						}
					}
					table.faults, table.columns = append(table.faults, fault.name), append(table.columns, cells)
					_ = primary.post(t, fault.undo) // its node may be restarting it
					if fault.signal != 0 {
						awaitExit(t, primary, pid)
					}
				})
			}
			t.Logf("%s %s, %s:\n%s", server.title, version, settings, table)
		})
	}
}

func awaitExit(t *testing.T, h scriptedHost, pid int) {
	eventuallyWithin(t, startTimeout, "the exit of the server", func() error {
		if lives(pid) {
			return fmt.Errorf("process %d on %s is running", pid, h.address)
		}
		return nil
	})
}

// keepStepping has each engine generate a token every second, until the returned function is
// called. An engine that holds all its requests for some seconds looks hung, and the gates would
// move them before the fault.
func keepStepping(t *testing.T, servers []scriptedHost) (stop func()) {
	done := make(chan struct{})
	var senders sync.WaitGroup
	for _, h := range servers {
		senders.Go(func() {
			tick := time.Tick(time.Second)
			for {
				select {
				case <-done:
					return
				case <-tick:
					err := h.post(t, `/v1/completions {"model": "`+realModel+`", "prompt": "Hello", "max_tokens": 2}`)
					if err != nil {
						t.Logf("%s generates nothing: %v", h.address, err)
					}
				}
			}
		})
	}
	stop = sync.OnceFunc(func() {
		close(done)
		senders.Wait()
	})
	t.Cleanup(stop)
	return stop
}

// holdAll returns the tag of a request of each case that the victim holds at its cut. A balancing
// gate sends some to another server: those must finish undisturbed, and are sent again.
func holdAll(t *testing.T, client *matrixClient, victim scriptedHost, servers []scriptedHost) []string {
	for _, h := range servers {
		h.hold(t) // on all, or the idle one would get every request
		t.Cleanup(h.release)
	}
	others := slices.DeleteFunc(slices.Clone(servers), func(h scriptedHost) bool { return h == victim })
	tags, elsewhere := make([]string, len(client.cases)), map[string]string{}
	for i, mc := range client.cases {
		tags[i] = client.send(t, mc.Name)
	}
	eventuallyWithin(t, resultTimeout, "all requests at their cuts", func() (err error) {
		held := victim.held()
		for i, mc := range client.cases {
			if c := client.cell(tags[i]); c.result != "" {
				t.Fatalf("%s ended before the fault: %s: %s", mc.Name, c.result, c.detail)
			}
			if held[tags[i]] != 0 {
				continue
			}
			err = fmt.Errorf("%s is not", mc.Name)
			if slices.ContainsFunc(others, func(h scriptedHost) bool { return h.held()[tags[i]] != 0 }) {
				elsewhere[tags[i]] = mc.Name
				tags[i] = client.send(t, mc.Name)
			}
		}
		return err
	})
	for _, h := range others {
		h.release()
	}
	for tag, name := range elsewhere {
		pollFor(patience, func() bool { return client.cell(tag).result != "" })
		if client.cell(tag).result != resultExact {
			t.Errorf("%s, undisturbed on the other server: %+v", name, client.cell(tag))
		}
	}
	return tags
}

// interruptAll notes which of the held requests are live, injects the fault, and returns a cell for
// each.
func interruptAll(
	t *testing.T,
	client *matrixClient,
	tags []string,
	awaitLive func(matrixCase) bool,
	inject func(),
	victim scriptedHost,
	fault serverFault,
) []cell {
	all := func(done func(matrixCase, cell) bool) func() bool {
		return func() bool {
			for i, mc := range client.cases {
				if !done(mc, client.cell(tags[i])) {
					return false
				}
			}
			return true
		}
	}
	pollFor(10*liveWait, all(func(mc matrixCase, c cell) bool { return c.live || !awaitLive(mc) }))
	pollFor(liveWait, all(func(mc matrixCase, c cell) bool { return c.live || mc.Output == "" }))
	cells := make([]cell, len(tags))
	for i, tag := range tags {
		cells[i] = client.cell(tag)
		if cells[i].result != "" {
			t.Fatalf("%s ended before the fault: %+v", client.cases[i].Name, cells[i])
		}
	}
	inject()
	ended := all(func(_ matrixCase, c cell) bool { return c.result != "" })
	if fault.signal == syscall.SIGTERM {
		pollFor(drainWait, ended)
	}
	victim.release()
	pollFor(resultTimeout, ended)
	for i, tag := range tags {
		c := client.cell(tag)
		cells[i].result, cells[i].detail = cmp.Or(c.result, "stuck"), c.detail
	}
	return cells
}

// pollFor returns when done is true, or after the timeout.
func pollFor(timeout time.Duration, done func() bool) {
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	deadline := time.Now().Add(timeout)
	for !done() && time.Now().Before(deadline) {
		<-tick.C
	}
}

func (mc matrixCase) mustBeLive() bool { return mc.Output == "reasoning" || mc.Output == "text" }

// problems returns how a cell falls short: its result, or "buffered". At the defaults, a stream
// may end in an error inside a tool call or JSON. Every other request must be exact.
func (mc matrixCase) problems(settings, fault string, c cell) (problems []string) {
	mayFail := settings == defaultSettings && fault != recording.Undisturbed && mc.Output != "" && !mc.mustBeLive()
	if c.result != resultExact && (c.result != resultError || !mayFail) {
		problems = append(problems, c.result)
	}
	if mc.mustBeLive() && !c.live {
		problems = append(problems, "buffered")
	}
	return problems
}

// exceptions are the rows of a table in the manual: settings, requests, faults and result.
type exceptions [][]string

func readExceptions(t *testing.T, server string) (rows exceptions) {
	page, err := os.ReadFile("../../contributing/testing/real-servers.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## Exceptions\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for line := range strings.Lines(section) {
		if columns := strings.Split(line, "|"); len(columns) > 6 && strings.Contains(columns[1], server) {
			rows = append(rows, columns[2:6])
		}
	}
	return rows
}

// list reports whether a row has the cell. A row names requests in full, or by their API.
func (e exceptions) list(settings, name, fault, problem string) bool {
	api, _, _ := strings.Cut(name, ":")
	return slices.ContainsFunc(e, func(row []string) bool {
		has := func(column int, word string) bool { return strings.Contains(row[column], "`"+word+"`") }
		return has(0, settings) &&
			(has(1, name) || has(1, api)) &&
			(has(2, fault) || strings.TrimSpace(row[2]) == "all") &&
			has(3, problem)
	})
}

// matrixTable has a column of cells for each fault.
type matrixTable struct {
	cases   []matrixCase
	faults  []string
	columns [][]cell
}

func (m matrixTable) String() string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "request\tbefore the fault\t%s\n", strings.Join(m.faults, "\t"))
	counts := map[string]int{}
	for i, mc := range m.cases {
		live, results := 0, ""
		for _, column := range m.columns {
			result := column[i].result
			counts[result]++
			if result == "wrong" || result == "stuck" {
				result = strings.ToUpper(result)
			}
			results += "\t" + result
			if column[i].live {
				live++
			}
		}
		before := fmt.Sprintf("live in %d of %d", live, len(m.columns))
		switch {
		case mc.Output == "":
			before = "-"
		case live == 0:
			before = "buffered"
		case live == len(m.columns):
			before = "live"
		}
		fmt.Fprintf(w, "%s\t%s%s\n", mc.Name, before, results)
	}
	_ = w.Flush() // it is in memory
	return fmt.Sprintf("%s%d exact, %d exact but for usage, %d with an error, %d silently wrong, %d stuck",
		&text, counts[resultExact], counts["usage"], counts[resultError], counts["wrong"], counts["stuck"])
}
