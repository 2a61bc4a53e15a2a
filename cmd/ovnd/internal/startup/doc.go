// Package startup has the part of `up` that nodes and guests share: its options and their sources, a sidecar's
// flags, and the start in the foreground or background. It also has up, down, doctor and swarm leave for a program
// that can only be a guest: ovnd-guest, and ovnd on macOS and Windows.
package startup
