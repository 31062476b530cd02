// SPDX-License-Identifier: Apache-2.0

// Package provision turns the operator's fleet file into the directory of "hactl init": the CA and
// the operator's keys at the top, and a subdirectory with the files of each host. It uses no
// network. Package apply takes those files to the hosts.
//
// Each host has one node with the host's vote and its client port. The manual calls it the host's
// own node, and identifiers call it the host node. Each model server has a separate
// node, without a vote. A node's slot is its
// number on the host, and determines its ports.
//
// # A run
//
// [NewPlan] works out everything in memory, and writes nothing:
//
//  1. It reads the state of the last run (state.go). That keeps votes, slots and secrets stable, so
//     that a change in the file moves nothing else. An older directory is converted first
//     (migrate.go).
//  2. It parses and checks the [File] (file.go, model.go). The flags of "hactl init" write that
//     file if there is none (shorthand.go), and otherwise add and replace hosts (file_editor.go).
//     An error names its line or its flag (position.go).
//  3. It builds a layout, which says where everything runs: it places the hosts and the servers
//     (layout.go, spares.go, across.go), and gives the servers slots (slots.go).
//  4. It completes each server's command with a port, GPUs and the flags that hastate needs
//     (command.go, ports.go, gpus.go, own_server.go), and warns of what will not work
//     (warnings.go, exposure.go).
//  5. It renders the hosts' files from the templates (render.go), with the client keys (keys.go).
//     The blocks gate, instance and node (settings.go, settings_scope.go) are laid over each node's
//     file (node_config.go, yaml_nodes.go), which the node's own parser then checks.
//  6. It compares them with the directory (compare.go, certificates.go). The result is a list of
//     moves, writes and certificates to issue, and an [Outcome] that describes them.
//
// [Plan.Write] then carries that list out (write.go). It writes the state last, so an interrupted
// run can be repeated. What is no longer needed moves to the subdirectory "replaced".
//
// The state has each file as it was last generated, so a run finds an edit by hand, and refuses it
// (edits.go). It also has the value of each secret, for operators who lack it (secret_reader.go).
//
// # What package apply uses
//
// host_files.go returns a host's files, and compares them with the installed ones. history.go
// numbers the directory's revisions, and remembers the [Steps] that are left to do in the cluster
// until [Plan.Confirm].
//
// The package starts no goroutines and has no locks.
package provision
