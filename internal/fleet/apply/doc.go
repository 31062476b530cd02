// SPDX-License-Identifier: Apache-2.0

// Package apply implements "hactl apply": it makes a fleet match its directory.
//
// Package provision says which files each host should have. This package compares them with what
// the hosts and the cluster have now, and runs "hanode install" over ssh where they differ. It
// stores no progress. Every run derives its steps from what it finds, so any run finishes an
// interrupted one.
//
// # A run
//
// [Fetch] first brings the directory up to date from the sealed copy that the hosts keep (fetch.go,
// copy.go), and refuses a fleet file that would undo another operator's change (fleet_history.go).
//
// [Inspect] returns a [Run] with a list of [Step] values, and changes nothing:
//
//  1. It reads each host's installed files, version and units over ssh (inspect.go, host.go).
//  2. It reads the cluster's status and its recorded revision, if there is a cluster (cluster.go).
//  3. It refuses a release that is too old (older_release.go), a directory that is older than the
//     fleet (inspect.go), a machine under another name (identity.go), and whatever would certainly
//     fail on a host (preflight.go).
//  4. It derives the steps, and orders them so that the models stay available (plan.go). Those for
//     hosts and models that have left the file are in removal.go, and those for model versions in
//     versions.go. A change of CA is in trust.go, and the applications' hosts in app_gates.go.
//
// The caller shows the steps to the operator, and calls [Run.Do] (run.go):
//
//  1. It waits for the lock in the cluster, which keeps other operators out (lock.go).
//  2. It records the removed client keys, writes the directory, gives the hosts its copy, and
//     records the new revision.
//  3. It runs the steps in order. Before a step interrupts a host, it waits until the quorum and
//     the models can do without that host (availability.go).
//  4. It checks that every model serves what the file says (serving.go).
//
// If no cluster responds, Do first writes the directory, and changes the hosts until they have a
// quorum (repair.go). Only then can it take the lock.
//
// [Restart], [Drain], [Resume], [Reboot], [Logs] and [Reset] use the same inspection, and have no steps.
// Some also work on a host, without a directory (this_host.go). away.go has what a run does about a
// host that is drained or off, and ranks.go about a server across hosts.
//
// # Commands on a host
//
// Everything that runs on a host is a POSIX shell script in the scripts directory (scripts.go).
// ssh.go runs one as root through the system's ssh. The script travels on the command line, encoded
// so that any login shell passes it on. The sudo password and the files travel on standard input.
//
// # Goroutines
//
// The steps of a run are sequential. The package starts goroutines for these tasks:
//
//   - Hosts are inspected, checked and reset in parallel (host.go), and logs are read so (logs.go).
//   - One goroutine watches a rollout while a server is installed for it (rollout.go).
//   - Stopped hosts are started in parallel, and Run.mu guards what the goroutines share (run.go).
//   - One goroutine renews the lock, and cancels Do if another run takes it over (lock.go).
//   - All endpoints are dialed in parallel, to see whether the cluster is reachable without an ssh
//     tunnel (tunnel.go).
//   - Each ssh tunnel has a goroutine that closes the connection when ssh exits (tunnel.go).
package apply
