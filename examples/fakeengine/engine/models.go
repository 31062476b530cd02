// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"fmt"
	"time"
)

// place is where a model is.
type place int

const (
	onDisk place = iota
	coming
	inMemory
	broken
)

// model is one that the server knows.
type model struct {
	name  string
	place place
	// since is when it came into memory.
	since time.Time
	// busy are its requests, where the server counts them, and idle is when the last of them had
	// ended; zero: none has since it was loaded.
	busy int
	idle time.Time
	// pinged: the server waits for a word of its process.
	pinged bool
}

// load brings a model into memory and waits for it. It ends with the engine, not with the
// request that asked: real servers go on.
func (e *Engine) load(ctx context.Context, name string) error {
	var known, ready bool
	err := e.core.until(ctx, func() bool {
		m := e.core.models[name]
		known = m != nil
		ready = m != nil && m.place == inMemory
		if known && !ready && m.place != coming {
			m.place = coming
			m.idle = time.Time{}
			return true
		}
		return !known || ready
	})
	switch {
	case err != nil:
		return err
	case !known:
		return fmt.Errorf("%w: %s", errUnknown, name)
	case ready:
		return nil
	}
	var f Fault
	e.core.locked(func() { f = e.core.fault }) // it tells that the model is coming, which the condition cannot
	if pause(ctx, time.Duration(f.LoadTime)) != nil {
		err = context.Cause(ctx)
	} else {
		err = e.core.until(ctx, func() bool { return e.core.fault.Hang == "" })
	}
	e.core.locked(func() {
		m := e.core.models[name]
		m.place = inMemory
		m.since = time.Now()
		if err == nil && e.core.fault.LoadFails {
			err = fmt.Errorf("%w: %s", errLoad, name)
		}
		if err != nil {
			m.place = broken
		}
	})
	return err
}

// unload takes a model out of memory, and says whether the server knows it.
func (e *Engine) unload(name string) (known bool) {
	e.core.locked(func() {
		m := e.core.models[name]
		known = m != nil
		if known && m.place != coming {
			m.place = onDisk
		}
	})
	return known
}

// swap makes a model the only one in memory.
func (e *Engine) swap(ctx context.Context, name string) error {
	if err := e.load(ctx, name); err != nil {
		return err
	}
	e.core.locked(func() {
		for _, m := range e.core.models {
			if m.name != name && m.place == inMemory {
				m.place = onDisk
			}
		}
	})
	return nil
}

// shown is a model as a server shows it.
type shown struct {
	name   string
	digest string
	place  place
	since  time.Time
}

// list are the models in the order of the configuration: all, or those in memory.
func (e *Engine) list(all bool) []shown {
	out := []shown{}
	e.core.read(func() {
		for _, name := range e.cfg.Models {
			m := e.core.models[name]
			if all || m.place == inMemory {
				out = append(out, shown{name, e.digest(name), m.place, m.since})
			}
		}
	})
	return out
}

// digest is what the server shows; core.mu is held.
func (e *Engine) digest(name string) string {
	if e.core.fault.Digest != "" {
		return e.core.fault.Digest
	}
	return Digest(name)
}

// find is one model.
func (e *Engine) find(name string) (shown, bool) {
	for _, m := range e.list(true) {
		if m.name == name {
			return m, true
		}
	}
	return shown{}, false
}

// current is the first model in memory, for servers that have one; else the first of all.
func (e *Engine) current() shown {
	if in := e.list(false); len(in) > 0 {
		return in[0]
	}
	return e.list(true)[0]
}

// ready says whether all models that were ever asked for are in memory, and there is one.
func (e *Engine) ready() bool {
	some := false
	for _, m := range e.list(true) {
		if m.place == coming || m.place == broken {
			return false
		}
		some = some || m.place == inMemory
	}
	return some
}
