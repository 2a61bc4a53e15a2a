// Package shim is the process that sets a sandbox up and outlives the node. ps shows it as
// ovnd-init. It mounts, creates the network devices, drops its capabilities, starts the
// command, reaps processes and keeps the exit status.
//
// This code runs in the shim, and in the helper processes to which [MaybeInit] dispatches.
// The shim starts before the rest of the program is initialised (package early), so this
// package must import nothing heavy.
//
// Start reading at init.go (set-up), then shim.go (the event loop) and task.go.
package shim
