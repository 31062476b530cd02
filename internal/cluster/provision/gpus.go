// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/process/container"
)

const gpuVariable = "CUDA_VISIBLE_DEVICES"

// deviceVariables restrict the GPUs that a process sees.
const deviceVariables = `\w+_VISIBLE_DEVICES|ZE_AFFINITY_MASK|ONEAPI_DEVICE_SELECTOR|GPU_DEVICE_ORDINAL`

// These match a server's variables and command, before the placeholders are filled in.
var (
	// ownSelection has {gpu} in a variable or an option that selects devices.
	ownSelection = regexp.MustCompile(`(?:\b(?:` + deviceVariables +
		`|LLAMA_ARG_DEVICE|LLAMA_ARG_MAIN_GPU)=| (?:--gpus?|--devices?|--(?:device|gpu)[-_]ids?|--main-gpu|` +
		`--base-gpu-id|-dev|-mg)[= ])\S*\{gpu\}`)
	// bareGPU has {gpu} as a whole value, which a script may use to select a device.
	bareGPU        = regexp.MustCompile(`(?:[ =]|cuda:)\{gpu\}(?: |$)`)
	deviceVariable = regexp.MustCompile(`\b(` + deviceVariables + `)=(\S*)`)
	// notVulkan shows that a build is for CUDA or ROCm, or that Ollama's Vulkan backend is off.
	notVulkan = regexp.MustCompile(`(?i:[-/.](?:cuda|rocm))|OLLAMA_VULKAN=(?:0|false)`)
)

// fillRuntimeGPUs returns a copy of the command, with {gpu} in the runtime's own options spelled as
// the runtime needs it. Docker reads a bare number as a count, and a comma as the end of the
// device.
func (s *server) fillRuntimeGPUs() (command []string) {
	run, _ := container.Parse(s.Command) // complete reports an error
	if run == nil || s.gpus == "" {
		return slices.Clone(s.Command)
	}
	for i, word := range s.Command {
		flag, value, joined := strings.Cut(word, "=")
		prefix := flag + "="
		if !joined || !strings.HasPrefix(flag, "--") {
			flag = s.Command[max(0, i-1)]
			value = word
			prefix = ""
		}
		switch {
		case i >= len(s.Command)-len(run.Args):
		case flag == "--gpus" &&
			run.Runtime == "docker" &&
			(value == "{gpu}" || value == "device={gpu}" && strings.Contains(s.gpus, ",")):
			word = prefix + `"device={gpu}"`
		case flag == "--device" && strings.HasSuffix(value, "={gpu}"):
			gpus := strings.Split(s.gpus, ",")
			command = append(command, strings.ReplaceAll(word, "{gpu}", gpus[0]))
			for _, gpu := range gpus[1:] {
				command = append(command, "--device", strings.ReplaceAll(value, "{gpu}", gpu))
			}
			continue
		}
		command = append(command, word)
	}
	return command
}

// selectGPUs confines the server to its GPUs, unless it does that itself. given is its line with
// placeholders.
func (s *server) selectGPUs(given string) error {
	if s.gpus == "" {
		return nil
	}
	if ownSelection.MatchString(given) {
		// A build for CUDA or ROCm ignores Vulkan's variable, and init cannot tell the builds
		// apart.
		rest := strings.ReplaceAll(given, "GGML_VK_VISIBLE_DEVICES={gpu}", "")
		if s.run == nil && !ownSelection.MatchString(rest) && !deviceVariable.MatchString(rest) {
			s.setGPUVariable()
		}
		return nil
	}
	conflict := ""
	if strings.Contains(given, gpuVariable+"=") {
		conflict = "gpus sets " + gpuVariable + ": remove the variable, or give it the value {gpu}"
	} else if s.run != nil && s.picksGPUs() {
		conflict = "gpus gives each container its GPUs: remove the command's own choice, or write {gpu} there"
	}
	switch {
	case conflict != "" && !strings.Contains(given, "{gpu}"):
		return s.commandAt.errorf("%s", conflict)
	case conflict != "": // release 0.4.0 accepted it
		s.notes = append(s.notes, conflict)
	case s.run == nil && !s.isDirect() && bareGPU.MatchString(given):
		s.notes = append(s.notes,
			"init cannot tell whether the command selects its GPUs with {gpu}, and selects none: if it does not, set "+
				gpuVariable+`: "{gpu}" in env`)
	case s.run == nil || s.getsGPUs():
		s.noteOtherSelections(given)
		s.setGPUVariable()
	case s.run.Runtime == "docker":
		s.addRunOptions("--gpus", `"device=`+s.gpus+`"`) // the value is a line of CSV
	default:
		for gpu := range strings.SplitSeq(s.gpus, ",") {
			s.addRunOptions("--device", "nvidia.com/gpu="+gpu)
		}
	}
	return nil
}

// setGPUVariable also sets the order: by default CUDA numbers the fastest GPU first, unlike
// nvidia-smi. ROCm reads the same variable.
func (s *server) setGPUVariable() {
	s.Env["CUDA_DEVICE_ORDER"] = cmp.Or(s.Env["CUDA_DEVICE_ORDER"], "PCI_BUS_ID")
	s.Env[gpuVariable] = s.gpus
}

// noteOtherSelections warns about what overrides or ignores gpuVariable.
func (s *server) noteOtherSelections(given string) {
	for _, m := range deviceVariable.FindAllStringSubmatch(given, -1) {
		if m[2] != "all" {
			s.notes = append(s.notes, fmt.Sprintf("%s conflicts with gpus, "+
				"so a server may get another GPU or not start: remove the variable, or give it the value {gpu}",
				m[1]))
		}
	}
	if s.kind.Vulkan && (!notVulkan.MatchString(given) || strings.Contains(given, "vulkan")) {
		advice := `with a Vulkan build, set GGML_VK_VISIBLE_DEVICES: "{gpu}" in env`
		if s.kind.AddressVariable != "" {
			advice = `set OLLAMA_VULKAN: "0" in env for CUDA or ROCm, and otherwise GGML_VK_VISIBLE_DEVICES: "{gpu}"`
		}
		s.notes = append(s.notes, "gpus does not confine a server that uses Vulkan: "+advice)
	}
}

// These match flags of vLLM and SGLang, with - in place of _.
var (
	tensorParallel = regexp.MustCompile(` (?:--tensor-parallel-size|--tp-size|--?tp)[= ](\d+)`)
	memoryLimit    = regexp.MustCompile(
		` --(?:gpu-memory-utilization|kv-cache-memory|mem-fraction|max-total-tokens|config)`,
	)
)

// gpuWarnings lists why a server would probably fail to start on its GPUs.
func (s *server) gpuWarnings(neighbors []*server) (list []string) {
	if s.gpus == "" {
		other := slices.IndexFunc(neighbors, func(o *server) bool { return o != s && o.fillsFirstGPU() })
		if other >= 0 && s.fillsFirstGPU() {
			return []string{
				fmt.Sprintf("it shares a host with model %s, and both take most of GPU 0's memory: set gpus, or %s",
					neighbors[other].Group, s.kind.MemoryFlag),
			}
		}
		return nil
	}
	line := strings.ReplaceAll(s.line(), "_", "-")
	own := strings.Split(s.gpus, ",")
	if m := tensorParallel.FindStringSubmatch(line); m != nil {
		if needed, _ := strconv.Atoi(m[1]); needed > len(own) {
			list = append(list, fmt.Sprintf("with%s a server needs %d GPUs, but gets %d: "+
				"in gpus, [0, 1] is two servers, and [0+1] one server on two GPUs",
				m[0], needed, len(own)))
		}
	}
	if s.run != nil &&
		len(own) > 1 &&
		s.kind.MemoryFlag != "" &&
		s.run.Values("--ipc", "--shm-size") == nil &&
		!strings.Contains(line, ":/dev/shm") {
		list = append(list,
			"a container has 64 MB of shared memory, which is too little for several GPUs: add --shm-size 16g")
	}
	if s.kind.MemoryFlag == "" || memoryLimit.MatchString(line) {
		return list
	}
	for _, other := range neighbors {
		for gpu := range strings.SplitSeq(other.gpus, ",") {
			if other != s && s.spareAt == nil && slices.Contains(own, gpu) {
				list = append(list, fmt.Sprintf(
					"it shares GPU %s with model %s, but takes most of a GPU's memory: change gpus, or set %s",
					gpu, other.Group, s.kind.MemoryFlag,
				))
			}
		}
	}
	return list
}

// fillsFirstGPU reports whether the server takes most of its host's first GPU, because nothing
// selects another or limits it.
func (s *server) fillsFirstGPU() bool {
	line := s.line()
	return s.gpus == "" &&
		s.kind.MemoryFlag != "" &&
		s.isDirect() &&
		!memoryLimit.MatchString(strings.ReplaceAll(line, "_", "-")) &&
		!deviceVariable.MatchString(line) &&
		!hasFlag(s.Command, "--device") &&
		!hasFlag(s.Command, "--base-gpu-id") &&
		(s.run == nil || !s.picksGPUs())
}

// These match values of a container's --device.
var (
	singleGPU = regexp.MustCompile(`^nvidia\.com/gpu=(?:\d|GPU-|MIG-)`)
	notGPU    = regexp.MustCompile(`^/dev/(?:infiniband|gdrdrv|fuse|net/)`)
)

// picksGPUs reports whether a container's options pass only some GPUs, which then have other
// numbers inside.
func (s *server) picksGPUs() bool {
	return slices.ContainsFunc(s.run.Values("--gpus"), func(v string) bool { return !strings.Contains(v, "all") }) ||
		slices.ContainsFunc(s.run.Values("--device"), singleGPU.MatchString)
}

// getsGPUs reports whether a container's own options may pass GPUs to it.
func (s *server) getsGPUs() bool {
	return slices.ContainsFunc(s.run.Values("--gpus", "--device",
		"--runtime"), func(v string) bool { return !notGPU.MatchString(v) })
}
