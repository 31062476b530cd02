// SPDX-License-Identifier: Apache-2.0

package child

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/procfs"
)

// collector reads the figures of the server's processes at each scrape.
type collector struct {
	child     *Child
	up        *prometheus.Desc
	starts    *prometheus.Desc
	memory    *prometheus.Desc
	cpu       *prometheus.Desc
	threads   *prometheus.Desc
	processes *prometheus.Desc
	failed    *prometheus.Desc
}

// Metrics are the figures of the server, of all its processes together.
func (c *Child) Metrics(group string) prometheus.Collector {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc("hastate_child_"+name, help, nil, prometheus.Labels{"group": group})
	}
	return &collector{
		child:  c,
		up:     desc("up", "1 if the model server that hanode started is running."),
		failed: desc("failed", "1 while the next start of the model server waits because of a crash loop."),
		starts: desc("starts_total", "Number of model server starts."),
		memory: desc("resident_memory_bytes",
			"Resident memory of the model server's processes; shared memory is counted once per process."),
		cpu:       desc("cpu_seconds_total", "CPU time of the model server's processes, across restarts."),
		threads:   desc("threads", "Number of threads in the model server's processes."),
		processes: desc("processes", "Number of model server processes."),
	}
}

// Describe implements prometheus.Collector.
func (m *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{m.up, m.failed, m.starts, m.memory, m.cpu, m.threads, m.processes} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (m *collector) Collect(ch chan<- prometheus.Metric) {
	s, _ := m.child.State()
	u := m.child.usage()
	send := func(d *prometheus.Desc, kind prometheus.ValueType, v float64) {
		ch <- prometheus.MustNewConstMetric(d, kind, v)
	}
	send(m.up, prometheus.GaugeValue, one(s.Phase == Running))
	send(m.failed, prometheus.GaugeValue, one(s.Phase == Failed))
	send(m.starts, prometheus.CounterValue, float64(s.Life))
	if m.child.InContainer() {
		return // the processes below the keeper are only the runtime's client
	}
	send(m.memory, prometheus.GaugeValue, float64(u.memory))
	send(m.cpu, prometheus.CounterValue, u.cpu.Seconds())
	send(m.threads, prometheus.GaugeValue, float64(u.threads))
	send(m.processes, prometheus.GaugeValue, float64(u.processes))
}

func one(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// usage is what the server's processes take.
type usage struct {
	memory    int
	cpu       time.Duration
	threads   int
	processes int
}

// tick is the unit of processor time in /proc: the kernel has fixed it for programs.
const tick = time.Second / 100

func (c *Child) usage() usage {
	c.mu.Lock()
	u := usage{cpu: c.spent}
	now := c.now
	c.mu.Unlock() // who tells of a lease must not wait for /proc
	if now != nil {
		keeper := now.keeper.Pid
		relatives, _ := family(keeper) // without /proc there are no figures
		for _, s := range relatives {
			u.memory += s.ResidentMemory()
			u.threads += s.NumThreads
			u.cpu += spentBy(s)
		}
		u.processes = len(relatives)
		if p, err := procfs.NewProc(keeper); err == nil {
			if s, err := p.Stat(); err == nil {
				u.cpu += spentBy(s) // it has waited for what its server has left
			}
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shown = max(c.shown, u.cpu)
	u.cpu = c.shown
	return u
}

// spentBy is the processor time of a process and of those that it has waited for.
func spentBy(s procfs.ProcStat) time.Duration {
	//nolint:gosec // it is less than centuries
	return time.Duration(s.UTime+s.STime)*tick + time.Duration(s.CUTime+s.CSTime)*tick
}
