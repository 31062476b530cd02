// SPDX-License-Identifier: Apache-2.0

// Package child runs a model server as a child of the node: it starts it, starts it again,
// passes on what it prints, and ends it, with all that it has started, for certain.
//
// Between the node and the server is a process of its own, the keeper: this program once more.
// The kernel gives it whatever the server's processes leave behind (it is their subreaper), also
// what has left the server's process group. So it can wait for any process without taking an exit
// code from somebody else in the node, who runs a hook, say; and "there is nothing left to wait
// for" is the proof that the server is gone. It works on when the node is killed, and then ends
// all that it keeps.
//
// Who ends what when something dies in a way that nobody planned:
//
//   - the server: the keeper ends what the server has left and ends itself; the node starts a new
//     one.
//   - the server's engine, while its process runs on: the holder of a lease has a primary ended; a
//     standby is ended here, and that counts as a crash. Package watchdog says when.
//   - the node: its end of a pipe closes; the keeper ends everything.
//   - the node hangs, or is stopped: the keeper knows when the lease ends and ends the server then.
//     It is not told of the lease if the gate is the fence: then the server keeps running.
//   - the keeper: the kernel kills the server (death signal) and its process group (see package
//     procgroup); the node finds the rest by a variable in their environment.
//   - node and keeper at once: as before, and the next node looks for the variable before it starts
//     a server.
//
// The node then removes the shared memory that the server has left (shm.go). A weights daemon is no
// child of the node, but its life and the server's are tied (daemon.go).
//
// The server has to stay in the foreground: once the process that was started ends, all others are
// ended. It has to be a process of this host: New refuses the usual clients of those who run it
// elsewhere.
//
// A container is the exception. Its runtime ends it, on behalf of the keeper or else of the node,
// and it is gone when the runtime lists no container with the node's label.
//
// A server across hosts has one rank on each. The node of rank 0, the head, starts and stops the
// others, and treats the end of any rank as the end of its own (head.go). A worker only obeys
// (worker.go).
package child
