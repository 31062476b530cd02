// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// These match flags of vLLM and SGLang, with - in place of _.
var (
	tensorParallel = regexp.MustCompile(` (?:--tensor-parallel-size|--tp-size|--?tp)[= ](\d+)`)
	memoryLimit    = regexp.MustCompile(` --(?:gpu-memory-utilization|kv-cache-memory|mem-fraction|max-total-tokens|config)`)
)

// gpuWarnings lists why a server would probably fail to start on its GPUs.
func (s *server) gpuWarnings(neighbors []*server) (list []string) {
	if s.gpus == "" {
		return nil
	}
	line, own := strings.ReplaceAll(s.line(), "_", "-"), strings.Split(s.gpus, ",")
	if m := tensorParallel.FindStringSubmatch(line); m != nil {
		if needed, _ := strconv.Atoi(m[1]); needed > len(own) {
			list = append(list, fmt.Sprintf("with%s a server needs %d GPUs, but gets %d: in gpus, [0, 1] is two servers, and [0+1] one server on two GPUs", m[0], needed, len(own)))
		}
	}
	if s.kind.MemoryFlag == "" || memoryLimit.MatchString(line) {
		return list
	}
	for _, other := range neighbors {
		for gpu := range strings.SplitSeq(other.gpus, ",") {
			if other != s && slices.Contains(own, gpu) {
				list = append(list, fmt.Sprintf("it shares GPU %s with model %s, but takes most of a GPU's memory: change gpus, or set %s", gpu, other.Group, s.kind.MemoryFlag))
			}
		}
	}
	return list
}

// These match values of a container's --device.
var (
	singleGPU = regexp.MustCompile(`^nvidia\.com/gpu=(?:\d|GPU-|MIG-)`)
	notGPU    = regexp.MustCompile(`^/dev/(?:infiniband|gdrdrv|fuse|net/)`)
)

// picksGPUs reports whether a container's options pass only some GPUs, which then have other numbers inside.
func (s *server) picksGPUs() bool {
	return slices.ContainsFunc(s.run.Values("--gpus"), func(v string) bool { return !strings.Contains(v, "all") }) ||
		slices.ContainsFunc(s.run.Values("--device"), singleGPU.MatchString)
}

// getsGPUs reports whether a container's own options may pass GPUs to it.
func (s *server) getsGPUs() bool {
	return slices.ContainsFunc(s.run.Values("--gpus", "--device", "--runtime"), func(v string) bool { return !notGPU.MatchString(v) })
}
