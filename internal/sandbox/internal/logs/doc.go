// Package logs writes and reads the output of tasks, in Docker's json-file format.
//
// The shim runs [Writer] and [Console]. The node calls [OpenDir], [Read] and [Remove].
package logs
