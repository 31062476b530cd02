// SPDX-License-Identifier: Apache-2.0

// Package adapter attaches a model server to the node beside it. One
// interface, Instance, hides how: the server implements our gRPC
// InstanceService (kind "grpc"), or it is an unmodified server of which only a
// health URL (kind "http") or a port (kind "tcp") is known, with exec hooks
// that promote and demote it, or its dialect is known by name (package preset).
// Package tracker judges them all, except that an InstanceService reports its own state.
//
// What holds for all kinds:
//
//   - One slow probe never makes an instance DOWN; a refused connection does at
//     once. It is no proof that the process is gone: a server may close its
//     listener and finish its requests afterwards. Status.Gone says that it is, for
//     kind "grpc" only: all streams to the server have ended that this process had
//     heard, and its port refuses. A server of kind "http" or "tcp" is silent when
//     its demote hook has succeeded, and not before.
//   - A lower epoch is refused with a hastate.FencedError, the same epoch again
//     is an idempotent success, an epoch that was demoted never comes back.
//   - A call that timed out has an unknown outcome: the adapter probes the
//     status once and reports success, a definite failure, or
//     hastate.ErrOutcomeUnknown.
//   - Promote returns success only after a fresh probe of the server's health
//     (G7), and only if the digest of the model is the asked one.
//
// Kinds "http" and "tcp" need a demote hook. If it fails, the server is not counted as
// silent: the group waits for the end of the lease, and the node is no candidate until
// the hook has succeeded.
//
// A server that is attached by its preset is judged by what its engine does (package tracker),
// not by its health URL alone. Promote wakes it, or has it load its model, and a canary has to
// pass. Demote runs the demote hook, or else tells the server to end its work; one that can be
// told neither has to be killed (Config.Killable).
//
// With FenceGate the node's gate is the fence: no kind needs a demote hook, and without one
// Demote only records that the epoch is over.
//
// Concurrency: all methods may be called at the same time. Watch runs in its
// caller's goroutine, calls report from that goroutine only, and waits for all
// it has started before it returns.
package adapter
