// Package build builds images from Dockerfiles, without root.
//
// BuildKit's Dockerfile frontend turns a Dockerfile into a graph of operations, LLB. This package interprets that graph
// on the node's image store and sandboxes:
//
//	client ── server ──► Job.Solve ──► frontend ──► solve.go ──┬─ sources.go  images, contexts, downloads
//	                                                           ├─ files.go    COPY, ADD, WORKDIR: package worker
//	                         Job.Export ◄── layers ◄───────────┴─ run.go      RUN: a sandbox, by Steps
//
// Each COPY, ADD, WORKDIR and RUN adds one layer to the store. Its key in the cache is the digest of the parent's layers,
// the operation, and the names, modes, owners and contents of the files that it takes. Keys have no times and no secrets.
//
// To find a step in the cache, each build reads all files that it uses, and fetches each URL again. "ovnd build" and
// "ovnd compose" transfer the files only if a step needs them; other clients always transfer them. Builds that need the
// same step at the same time run it once.
package build
