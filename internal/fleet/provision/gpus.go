// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/container"
)

const gpuVariable = "CUDA_VISIBLE_DEVICES"

// deviceVariables is a pattern for the variables that restrict the GPUs which a process sees.
const deviceVariables = `\w+_VISIBLE_DEVICES|ZE_AFFINITY_MASK|ONEAPI_DEVICE_SELECTOR|GPU_DEVICE_ORDINAL`

// These match a server's variables and command, before the placeholders are filled in.
var (
	// selectsByPlaceholder matches {gpu} in a variable or an option that selects devices.
	selectsByPlaceholder = regexp.MustCompile(`(?:\b(?:` + deviceVariables + `|LLAMA_ARG_DEVICE|LLAMA_ARG_MAIN_GPU)=|` +
		` (?:--gpus?|--devices?|--(?:device|gpu)[-_]ids?|--main-gpu|--base-gpu-id|-dev|-mg)[= ])\S*\{gpu\}`)
	// bareGPU matches {gpu} as a whole value, which a script may use to select a device.
	bareGPU = regexp.MustCompile(`(?:[ =]|cuda:)\{gpu\}(?: |$)`)
	// deviceVariable matches one of deviceVariables. Its groups are the name and the value.
	deviceVariable = regexp.MustCompile(`\b(` + deviceVariables + `)=(\S*)`)
	// notVulkan matches a sign that a build is for CUDA or ROCm, or that Ollama's Vulkan is off.
	notVulkan = regexp.MustCompile(`(?i:[-/.](?:cuda|rocm))|OLLAMA_VULKAN=(?:0|false)`)
)

// memoryLimit matches flags of vLLM and SGLang, with - in place of _.
var memoryLimit = regexp.MustCompile(
	` --(?:gpu-memory-utilization|kv-cache-memory|mem-fraction|max-total-tokens|config)`,
)

// These match values of a container's --device.
var (
	singleGPU = regexp.MustCompile(`^nvidia\.com/gpu=(?:\d|GPU-|MIG-)`)
	notGPU    = regexp.MustCompile(`^/dev/(?:infiniband|gdrdrv|fuse|net/)`)
)

// commandWithRuntimeGPUs returns a copy of the command, in which the container runtime's options
// with {gpu} are spelled as the runtime needs them.
func (s *server) commandWithRuntimeGPUs() (command []string) {
	run, _ := container.Parse(s.Command) // complete reports an error
	if run == nil || s.gpus == "" {
		return slices.Clone(s.Command)
	}

	options := s.Command[:len(s.Command)-len(run.Args)]
	previous := options[0]
	for _, word := range options {
		command = append(command, s.spellGPUOption(run.Runtime, previous, word)...)
		previous = word
	}
	return append(command, run.Args...)
}

// spellGPUOption returns the words that replace one word of a container runtime's options.
func (s *server) spellGPUOption(runtime, previous, word string) []string {
	// The word is either --flag=value, or the value of the previous word.
	flag, value, joined := strings.Cut(word, "=")
	if !joined || !strings.HasPrefix(flag, "--") {
		flag = previous
		value = word
	}
	gpus := strings.Split(s.gpus, ",")

	// Docker reads a bare number as a count, and a comma outside quotes as the end of the device.
	needsQuotes := value == "{gpu}" || (value == "device={gpu}" && len(gpus) > 1)
	if flag == "--gpus" && runtime == "docker" && needsQuotes {
		return []string{strings.TrimSuffix(word, value) + `"device={gpu}"`}
	}

	// --device takes one device, so it is repeated for each GPU.
	if flag == "--device" && strings.HasSuffix(value, "={gpu}") {
		words := []string{strings.ReplaceAll(word, "{gpu}", gpus[0])}
		for _, gpu := range gpus[1:] {
			words = append(words, "--device", strings.ReplaceAll(value, "{gpu}", gpu))
		}
		return words
	}
	return []string{word}
}

// selectGPUs confines the server to its GPUs, unless its command does that with {gpu}. asWritten is
// the server's line before its placeholders were filled in.
func (s *server) selectGPUs(asWritten string) error {
	if s.gpus == "" {
		return nil
	}

	if selectsByPlaceholder.MatchString(asWritten) {
		// If {gpu} is only in Vulkan's variable, set CUDA's too. A build for CUDA or ROCm ignores
		// Vulkan's, and init cannot tell builds apart.
		rest := strings.ReplaceAll(asWritten, "GGML_VK_VISIBLE_DEVICES={gpu}", "")
		onlyForVulkan := !selectsByPlaceholder.MatchString(rest) && !deviceVariable.MatchString(rest)
		if s.container == nil && onlyForVulkan {
			s.setGPUVariable()
		}
		return nil
	}

	if conflict := s.gpuConflict(asWritten); conflict != "" {
		if !strings.Contains(asWritten, "{gpu}") {
			return s.commandAt.errorf("%s", conflict)
		}
		// With {gpu}, the command may select its GPUs in a way that init does not know.
		s.completionWarnings = append(s.completionWarnings, conflict)
		return nil
	}

	// Use the variable, unless a script may select the GPUs or a container has none yet. Such a
	// container gets them through its runtime's option.
	switch {
	case s.container == nil && !s.isDirect() && bareGPU.MatchString(asWritten):
		s.completionWarnings = append(s.completionWarnings,
			"init cannot tell whether the command selects its GPUs with {gpu}, and selects none: if it does not, set "+
				gpuVariable+`: "{gpu}" in env`)
	case s.container == nil || s.containerGetsGPUs():
		s.warnOfOtherSelections(asWritten)
		s.setGPUVariable()
	case s.container.Runtime == "docker":
		s.addContainerOptions("--gpus", `"device=`+s.gpus+`"`) // the value is a line of CSV
	default:
		for gpu := range strings.SplitSeq(s.gpus, ",") {
			s.addContainerOptions("--device", "nvidia.com/gpu="+gpu)
		}
	}
	return nil
}

// gpuConflict returns a message if the command chooses fixed GPUs of its own, or "".
func (s *server) gpuConflict(asWritten string) string {
	switch {
	case strings.Contains(asWritten, gpuVariable+"="):
		return "gpus sets " + gpuVariable + ": remove the variable, or give it the value {gpu}"
	case s.containerPicksGPUs():
		return "gpus gives each container its GPUs: remove the command's own choice, or write {gpu} there"
	}
	return ""
}

// setGPUVariable selects the server's GPUs for CUDA and for ROCm, which reads the same variable.
func (s *server) setGPUVariable() {
	// By default CUDA numbers the fastest GPU first, unlike nvidia-smi.
	s.Env["CUDA_DEVICE_ORDER"] = cmp.Or(s.Env["CUDA_DEVICE_ORDER"], "PCI_BUS_ID")
	s.Env[gpuVariable] = s.gpus
}

// warnOfOtherSelections warns about what overrides or ignores gpuVariable.
func (s *server) warnOfOtherSelections(asWritten string) {
	for _, match := range deviceVariable.FindAllStringSubmatch(asWritten, -1) {
		name := match[1]
		value := match[2]
		if value != "all" {
			s.completionWarnings = append(s.completionWarnings, name+" conflicts with gpus, "+
				"so a server may get another GPU or not start: remove the variable, or give it the value {gpu}")
		}
	}

	mayUseVulkan := !notVulkan.MatchString(asWritten) || strings.Contains(asWritten, "vulkan")
	if s.kind.Vulkan && mayUseVulkan {
		advice := `with a Vulkan build, set GGML_VK_VISIBLE_DEVICES: "{gpu}" in env`
		if s.kind.AddressVariable != "" { // only Ollama has one
			advice = `set OLLAMA_VULKAN: "0" in env for CUDA or ROCm, and otherwise GGML_VK_VISIBLE_DEVICES: "{gpu}"`
		}
		s.completionWarnings = append(s.completionWarnings, "gpus does not confine a server that uses Vulkan: "+advice)
	}
}

// containerPicksGPUs reports whether the server is a container whose options pass only some GPUs.
// Those have other numbers inside.
func (s *server) containerPicksGPUs() bool {
	if s.container == nil {
		return false
	}
	for _, value := range s.container.Values("--gpus") {
		if !strings.Contains(value, "all") {
			return true
		}
	}
	return slices.ContainsFunc(s.container.Values("--device"), singleGPU.MatchString)
}

// containerGetsGPUs reports whether the container's own options may pass GPUs to it.
func (s *server) containerGetsGPUs() bool {
	values := s.container.Values("--gpus", "--device", "--runtime")
	return slices.ContainsFunc(values, func(value string) bool { return !notGPU.MatchString(value) })
}

// lineWithDashes returns the server's line with - in place of _, for the patterns of flags.
func (s *server) lineWithDashes() string { return strings.ReplaceAll(s.line(), "_", "-") }

// gpuWarnings lists why a server would probably fail to start on its GPUs. neighbors are all
// servers of its host, including itself.
func (s *server) gpuWarnings(neighbors []*server) (warnings []string) {
	warnings = s.parallelWarnings(neighbors)
	if s.gpus == "" {
		return append(warnings, s.firstGPUWarnings(neighbors)...)
	}
	return append(warnings, s.sharedGPUWarnings(neighbors)...)
}

// takesMostMemory reports whether the server takes most of a GPU's memory, as some do by default.
func (s *server) takesMostMemory() bool {
	return s.kind.MemoryFlag != "" && !memoryLimit.MatchString(s.lineWithDashes())
}

// sharedGPUWarnings warns of each neighbor that shares a GPU with the server, if the server takes
// most of that GPU's memory. Spares may share a GPU, because only one of them runs at a time.
func (s *server) sharedGPUWarnings(neighbors []*server) (warnings []string) {
	if s.isSpare() || !s.takesMostMemory() {
		return nil
	}
	gpus := strings.Split(s.gpus, ",")
	for _, other := range neighbors {
		for gpu := range strings.SplitSeq(other.gpus, ",") {
			if other != s && slices.Contains(gpus, gpu) {
				warnings = append(warnings, fmt.Sprintf(
					"it shares GPU %s with model %s, but takes most of a GPU's memory: change gpus, or set %s",
					gpu, other.Group, s.kind.MemoryFlag))
			}
		}
	}
	return warnings
}

// firstGPUWarnings warns if the server and a neighbor would both fill the host's first GPU.
func (s *server) firstGPUWarnings(neighbors []*server) []string {
	if !s.fillsFirstGPU() {
		return nil
	}
	for _, other := range neighbors {
		if other != s && other.fillsFirstGPU() {
			return []string{fmt.Sprintf(
				"it shares a host with model %s, and both take most of GPU 0's memory: set gpus, or %s",
				other.Group, s.kind.MemoryFlag)}
		}
	}
	return nil
}

// fillsFirstGPU reports whether the server takes most of its host's first GPU, because nothing
// selects another GPU or limits its memory.
func (s *server) fillsFirstGPU() bool {
	if s.gpus != "" || !s.isDirect() || !s.takesMostMemory() {
		return false
	}
	selectsGPU := deviceVariable.MatchString(s.line()) ||
		s.hasAnyFlag("--device", "--base-gpu-id") ||
		s.containerPicksGPUs()
	return !selectsGPU
}
