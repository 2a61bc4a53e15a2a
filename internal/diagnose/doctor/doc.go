// Package doctor checks whether a host can run a node: TUN devices, namespaces, ports,
// sockets, the clock, other overlay networks, and the paths to peers. It needs no
// privilege and leaves nothing behind: it tries sockets, which it closes, and
// namespaces, which end with a child process.
//
//	report := doctor.Examine(ctx, doctor.Config{Mode: doctor.Require})
//
// The child is the program itself, executed again: call [MaybeProbe] first in main.
// On other systems than Linux the package is empty.
package doctor
