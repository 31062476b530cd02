// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// patch replaces each occurrence of a text in the files that match a pattern.
type patch struct {
	files string
	old   string
	new   string
}

// patches remove what differs between two runs of a bubble on one processor.
var patches = []patch{
	// The order of select cases, the order of timers that are due together, and math/rand.
	{"runtime/select.go", "cheaprandn(", "seededRandn("},
	{"runtime/time.go", "t.rand = cheaprand()", "t.rand = uint32(seededRand())"},
	{"math/rand/rand.go", "runtime_rand runtime.rand", "runtime_rand runtime.seededRand"},
	{"math/rand/v2/rand.go", "runtime_rand runtime.rand", "runtime_rand runtime.seededRand"},
	{"hash/maphash/*.go", "runtime_rand runtime.rand", "runtime_rand runtime.seededRand"},

	// The order in which a select starts the timers of its channels, which is that of their addresses.
	{"runtime/chan.go", "\tlock mutex\n", "\tlock mutex; serial uintptr\n"},
	{"runtime/chan.go", "c.elemtype = elem", "c.elemtype = elem; c.serial = seededChannels.Add(1)"},
	{"runtime/select.go", "return uintptr(unsafe.Pointer(c))", "return c.serial"},

	// The order of a map's keys. Keys with equal hashes cannot be divided between two tables.
	{"internal/runtime/maps/runtime.go", "bootstrapRand runtime.bootstrapRand", "bootstrapRand runtime.seededRand"},
	{"runtime/rand.go", "maps_rand() uint64 {\n\treturn rand()", "maps_rand() uint64 { return seededOffset()"},
	{"internal/runtime/maps/*.go", "typ.Hasher(", "seededHash(typ, "},
	{
		"internal/runtime/maps/*.go",
		"hash = memHash",
		"hash = seededHash(typ, abi.NoEscape(unsafe.Pointer(&key)), 0) //",
	},
	{"internal/runtime/maps/table.go", "maxTableCapacity = 1024", "maxTableCapacity = 32768"},
	{"internal/sync/hashtriemap.go", "= mapType.Hasher", "= func(unsafe.Pointer, uintptr) uintptr { return 0 }"},

	// What real time decides: preemption, a system call's loss of the processor, a starving mutex,
	// and the background work of the memory manager.
	{"runtime/proc.go", "func retake(now int64) uint32 {", "func retake(now int64) uint32 { if true { return 0 }"},
	{"internal/sync/mutex.go", "starvationThresholdNs = 1e6", "starvationThresholdNs = 1 << 62"},
	{"runtime/mgc.go", "go bgscavenge(c)", "c <- 1"},
	{"runtime/synctest.go", "bubble := &synctest", "defer setGCPercent(seededBegin()); bubble := &synctest"},
	{"runtime/synctest.go", "bubble.now = next", "bubble.now = next; seededIdle(bubble)"},
}

// additions are the new files that the patches need.
var additions = map[string]string{
	"runtime/seeded.go": `package runtime

import (
	"internal/runtime/atomic"
	_ "unsafe"
)

// seededChannels counts the channels.
var seededChannels atomic.Uintptr

// seededState starts over in each bubble.
var seededState uint64

func seededMix(x uint64) uint64 {
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	return x ^ x>>32
}

//go:linkname seededRand
func seededRand() uint64 {
	seededState++
	return seededMix(seededState)
}

func seededRandn(n uint32) uint32 { return uint32(seededRand() % uint64(n)) }

// seededOffset is where an iteration over a map begins. It does not advance seededState, because
// caches that only the first bubble fills use maps too.
func seededOffset() uint64 {
	if bubble := getg().bubble; bubble != nil {
		return seededMix(uint64(bubble.now))
	}
	return 0
}

// seededCollectedAt is the scheduler's tick at the last garbage collection.
var seededCollectedAt uint32

// seededBegin prepares for a bubble. It turns the automatic garbage collection off, and returns the
// earlier setting.
func seededBegin() (gcPercent int32) {
	gcPercent = setGCPercent(-1)
	seededCollect(0)
	seededCollect(0) // a sync.Pool is empty after two
	seededState = 0
	return gcPercent
}

// seededIdle is called while all goroutines of the bubble are blocked, with its lock held.
func seededIdle(bubble *synctestBubble) {
	if tick := getg().m.p.ptr().schedtick; tick-seededCollectedAt > 20000 {
		unlock(&bubble.mu)
		seededCollect(tick)
		lock(&bubble.mu)
	}
}

// seededCollect collects garbage and lets the goroutines finish that this has woken. The scheduler
// then goes on at tick.
func seededCollect(tick uint32) {
	GC()
	Gosched() // only the scheduler wakes the goroutines that run finalizers
	for !runqempty(getg().m.p.ptr()) || !sched.runq.empty() {
		Gosched()
	}
	getg().m.p.ptr().schedtick = tick
	seededCollectedAt = tick
}
`,
	"internal/runtime/maps/seeded.go": `package maps

import (
	"internal/abi"
	"unsafe"
)

// seededHash ignores the map's seed. Addresses differ between runs, so all keys that may contain one
// get the same hash.
func seededHash(typ *abi.MapType, key unsafe.Pointer, _ uintptr) uintptr {
	if typ.Key.Pointers() && typ.Key.Kind() != abi.String {
		return 0
	}
	return typ.Hasher(key, 0)
}
`,
}

// patchLibrary returns the new text of each file that changes in src, the standard library's directory.
func patchLibrary(src string) (map[string]string, error) {
	texts := map[string]string{}
	for _, p := range patches {
		if err := p.apply(src, texts); err != nil {
			return nil, err
		}
	}
	for file, text := range additions {
		texts[filepath.Join(src, file)] = text
	}
	return texts, nil
}

// apply stores the files that it changes in texts, which has those that earlier patches have changed.
func (p patch) apply(src string, texts map[string]string) error {
	paths, err := filepath.Glob(filepath.Join(src, p.files))
	if err != nil {
		return err
	}
	found := false
	for _, path := range paths {
		text, changed := texts[path]
		if !changed {
			original, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			text = string(original)
		}
		if strings.Contains(text, p.old) {
			texts[path] = strings.ReplaceAll(text, p.old, p.new)
			found = true
		}
	}
	if !found {
		return fmt.Errorf("%s of %s does not contain %q: update testcluster/simulation/seeded/patches.go, "+
			"or use the version of Go that go.mod names", p.files, runtime.Version(), p.old)
	}
	return nil
}
