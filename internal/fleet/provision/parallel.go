// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// This file is about a vLLM or SGLang that runs in several processes, each on a GPU of its own.

// containerShmSize is a limit, and reserves no memory.
const containerShmSize = "16g"

// sizeFlag returns a pattern for any of the flags, whose group is the value.
func sizeFlag(flags string) *regexp.Regexp {
	return regexp.MustCompile(` (?:` + flags + `)[= ](\d{1,4})\b`)
}

// These match a server's line with - in place of _.
var (
	// modelParallel has the sizes whose product is the number of GPUs of one copy of the model.
	modelParallel = []*regexp.Regexp{
		sizeFlag(`--tensor-parallel-size|--tp-size|--?tp`),
		sizeFlag(`--pipeline-parallel-size|--pp-size|--?pp`),
		sizeFlag(`--prefill-context-parallel-size|-pcp`),
	}
	dataParallel = sizeFlag(`--data-parallel-size|--dp-size|--?dp`)
	// placedElsewhere matches the flags with which some of the processes may run outside this server.
	placedElsewhere = regexp.MustCompile(` (?:--data-parallel-(?:size-local|rank|start-rank|external-lb|hybrid-lb)|` +
		`-dp[lnreh])\b|(?:-backend|-dpb)[= ]ray\b`)
	// ownShm matches the container options that provide shared memory.
	ownShm = regexp.MustCompile(` --ipc[= ](?:host|container:)| --(?:shm-size|pod)[= ]|[:= ]/dev/shm\b`)
)

// sizeIn returns the last value of a flag in a line, or 1, and the flag as it is written.
func sizeIn(line string, flag *regexp.Regexp) (size int, written string) {
	matches := flag.FindAllStringSubmatch(line, -1)
	if matches == nil {
		return 1, ""
	}
	last := matches[len(matches)-1]
	size, _ = strconv.Atoi(last[1]) // it has only digits
	return max(size, 1), last[0]
}

// worldSize returns how many GPUs the command needs on all of its hosts, and the flags that say so.
func (s *server) worldSize() (size int, flags string) {
	factors := modelParallel
	// SGLang's DP attention divides the GPUs of its tensor parallelism.
	isReplicated := !s.hasAnyFlag("--enable-dp-attention") && !placedElsewhere.MatchString(s.lineWithDashes())
	if isReplicated {
		factors = append(slices.Clone(factors), dataParallel)
	}

	size = 1
	for _, factor := range factors {
		value, written := sizeIn(s.lineWithDashes(), factor)
		size *= value
		flags += written
	}
	return size, flags
}

// gpuCount returns how many GPUs the server gets on its host, or 0 if the file does not say.
func (s *server) gpuCount() int {
	gpus := s.gpus
	if gpus == "" {
		gpus = s.settingValue(gpuVariable)
	}
	if gpus == "" || gpus == "all" || strings.Contains(gpus, "$") {
		return 0
	}
	return strings.Count(gpus, ",") + 1
}

// lacksSharedMemory reports whether the server is a container whose processes talk through shared
// memory, and which has the runtime's default of 64 MB.
func (s *server) lacksSharedMemory() bool {
	if s.container == nil || s.kind.Ranks.RankFlag == "" { // only vLLM and SGLang have one
		return false
	}
	size, _ := s.worldSize()
	options := s.Command[:len(s.Command)-len(s.container.Args)]
	hasSeveralProcesses := size > 1 || s.gpuCount() > 1 || s.rank != nil
	return hasSeveralProcesses && !ownShm.MatchString(strings.Join(options, " "))
}

// usesFixedPort reports whether the server's head listens on a port that any other would take too.
func (s *server) usesFixedPort() bool {
	flag := s.kind.Ranks.DataParallelPortFlag
	size, _ := sizeIn(s.lineWithDashes(), dataParallel)
	return s.rank != nil && flag != "" && size > 1 && !s.hasAnyFlag(flag, "-dpp")
}

// addParallelSettings gives the servers the shared memory and the ports that their processes need. A
// server whose command is otherwise unchanged gets only a warning, so that an upgrade restarts none.
func (l *layout) addParallelSettings() {
	for _, host := range l.hosts {
		for _, s := range host.servers {
			if s.IsWorker() || s.Verbatim || slices.Equal(s.Command, Files(host.Files).ServerConfig(s.Name).Command) {
				continue
			}

			// The ranks must agree on the port.
			ranks := append([]*server{s}, s.Workers()...)
			movesPort := !slices.ContainsFunc(
				ranks,
				func(r *server) bool { return !r.usesFixedPort() || !r.takesFlags() },
			)
			for _, r := range ranks {
				if r.lacksSharedMemory() {
					r.addContainerOptions("--shm-size", containerShmSize)
				}
				if movesPort {
					r.addFlags(r.kind.Ranks.DataParallelPortFlag, strconv.Itoa(r.headPort()+1))
				}
			}
		}
	}
}

// parallelWarnings lists why the server's processes would probably fail to start.
func (s *server) parallelWarnings(neighbors []*server) (warnings []string) {
	if warning := s.gpuCountWarning(); warning != "" {
		warnings = append(warnings, warning)
	}
	if s.lacksSharedMemory() {
		warnings = append(warnings, "a container has 64 MB of shared memory, "+
			"which is too little for several GPUs: add --shm-size "+containerShmSize)
	}
	hasFixedPort := func(other *server) bool { return !other.IsWorker() && other.usesFixedPort() }
	isRival := func(other *server) bool { return other != s && hasFixedPort(other) }
	if hasFixedPort(s) && slices.ContainsFunc(neighbors, isRival) {
		warnings = append(warnings, "with data parallelism, heads on one host collide on a fixed port: "+
			"give each model its own "+s.kind.Ranks.DataParallelPortFlag)
	}
	return warnings
}

// gpuCountWarning returns a warning if the command's sizes do not fit its hosts or their GPUs, or "".
func (s *server) gpuCountWarning() string {
	size, flags := s.worldSize()
	hosts := 1
	if s.rank != nil {
		hosts = len(s.rank.set)
	}
	seesAllSizes := s.kind.Ranks.RankFlag != "" && !s.hidesFlags() && !placedElsewhere.MatchString(s.lineWithDashes())

	switch count := s.gpuCount(); {
	case seesAllSizes && size%hosts != 0:
		return fmt.Sprintf("the command is for %d GPUs in all, which %d hosts cannot share equally: "+
			"set its tensor or pipeline parallel size to a multiple of %[2]d", size, hosts)
	case count > 0 && size/hosts > count && s.rank != nil:
		return fmt.Sprintf(
			"with%s each rank needs %d GPUs, but gets %d: in gpus, %s",
			flags,
			size/hosts,
			count,
			gpuAdvice,
		)
	case count > 0 && size/hosts > count:
		return fmt.Sprintf("with%s a server needs %d GPUs, but gets %d: in gpus, %s", flags, size, count, gpuAdvice)
	}
	return ""
}
