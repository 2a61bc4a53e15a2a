// Package sys has small helpers for descriptors, signals, terminals, mounts and /proc.
// Every process of package sandbox uses them: the node, `ovnd run`, `ovnd attach` and the
// shim.
package sys
