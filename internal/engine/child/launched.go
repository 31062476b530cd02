// SPDX-License-Identifier: Apache-2.0

package child

// Launched implements watcher.Launcher.
func (a *attached) Launched() (pid int, command []string) {
	a.child.mu.Lock()
	defer a.child.mu.Unlock()
	if l := a.child.now; l != nil {
		return l.keeper.Pid, l.command
	}
	return 0, nil
}
