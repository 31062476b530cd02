// SPDX-License-Identifier: Apache-2.0

package child

import "time"

// ReasonWorker is the Detail of a worker.
const ReasonWorker = "its head starts it"

// Startup says how far the server has started. Different releases exchange it as JSON.
type Startup struct {
	// Up is set once the running server has answered that it runs, and for a stopped cold standby.
	Up bool
	// Detail is the last health check's result.
	Detail string
	// Failure is why the server last exited by itself, unless it has come up since.
	Failure string
	// Output has the last lines of the run that failed, or else of the current one.
	Output []string
	// Blocked says which other host a server across hosts has been waiting for, or is empty.
	Blocked string `json:",omitempty"`
}

// Startup reports on the start of the server.
func (c *Child) Startup() Startup {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.startup
	s.Up = c.state.Phase == Running && c.upLife == c.state.Life ||
		c.state.Suspended && c.state.Phase == Gone && s.Failure == ""
	if c.IsWorker() { // its head judges the start
		return Startup{Up: true, Detail: ReasonWorker}
	}
	if since := c.head.waitingSince; !since.IsZero() && time.Since(since) > workerPatience && c.missesWorker() {
		s.Blocked = c.workerObstacle()
	}
	if s.Failure == "" {
		s.Output = lastLines(c.tail.lines())
	}
	return s
}

// noteHealth records the result of a health check on a life.
func (c *Child) noteHealth(life uint64, up bool, detail string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.startup.Detail = detail
	if up {
		c.upLife = life
		c.startup.Failure = ""
	}
	if up && life == c.state.Life && c.state.Phase == Running {
		if !c.downSince.IsZero() && !c.began.IsZero() {
			c.lastStart = time.Since(c.began)
		}
		c.downSince = time.Time{}
		c.startFailed = false
		c.history.SetShortage(nil)
		c.endTurn()
	}
}

// Restart says for how long the server has not been up, and how long its last start took. hopeful
// is set while a start is in progress or due, and none has failed.
func (a *attached) Restart() (down, lastStart time.Duration, hopeful bool) {
	c := a.child
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.downSince.IsZero() {
		return 0, c.lastStart, false
	}
	return time.Since(c.downSince), c.lastStart, !c.startFailed &&
		c.cfg.Check.Failure() == "" &&
		!c.leaving &&
		!c.missesWorker() &&
		!c.state.Suspended &&
		c.state.Phase != Failed
}

// lastStartSucceeded reports whether the server has been up, and no start has failed since.
func (c *Child) lastStartSucceeded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.upLife != 0 && !c.startFailed
}

// Starting reports whether the server's process runs, and is not up yet.
func (a *attached) Starting() bool {
	c := a.child
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state.Phase == Running && c.upLife != c.state.Life
}
