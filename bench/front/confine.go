// SPDX-License-Identifier: Apache-2.0

package front

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
)

// Confine moves a front's processes to the first core, and this process and the engines to the
// others. The clients can then offer more than the front can carry.
func (r *Rig) Confine(f *Front) error {
	if runtime.NumCPU() < 2 {
		return errors.New("overload needs two cores")
	}
	others := fmt.Sprint("1-", runtime.NumCPU()-1)
	err := confine(os.Getpid(), others)
	for _, p := range r.procs.All() {
		if !slices.Contains(f.procs, p) {
			err = errors.Join(err, confine(p.Pid(), others))
		}
	}
	return errors.Join(err, f.each(func(pid int) error { return confine(pid, "0") }))
}

func confine(pid int, cores string) error {
	//nolint:gosec,noctx // the arguments are numbers, and it ends at once
	out, err := exec.Command("taskset", "--all-tasks", "--pid", "--cpu-list", cores, strconv.Itoa(pid)).CombinedOutput()
	if err != nil {
		return fmt.Errorf("taskset: %w: %s", err, out)
	}
	return nil
}

// Exited returns the last output of the front's processes that have exited, or nil.
func (f *Front) Exited() (err error) {
	for _, p := range f.procs {
		if !p.Running() {
			err = errors.Join(err, fmt.Errorf("%v has exited with code %d:\n%s", p.Spec.Args, p.ExitCode(), p.Tail()))
		}
	}
	return err
}
