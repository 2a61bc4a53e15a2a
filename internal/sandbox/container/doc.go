// Package container gives a command the root file system and the identity that
// its image expects, on a machine where the user has one user ID and no
// privilege.
//
// The sandbox's shim calls it in these steps:
//
//	user namespace of the sandbox              shim: keeps the network's devices
//	│  Root.Mount                              layers, /proc, /dev, files, volumes
//	└─ user and network namespaces             made by [EnterNewNetwork]; uid 0 is the user's own uid outside
//	   └─ PID and mount namespaces             made by [Confinement.StartFirst], joined by [Confinement.Start]
//	         process 1, its own /proc          Identity: uid 0, or the image's USER
//
// Every file of the root belongs to that one user, whoever that is inside.
// Programs that expect more users are answered as they expect: see package users. Where a program
// looks at its own uid afterwards, as the entrypoints of many images do after su, gosu or setpriv, a
// replacement for these gives it a further user namespace that shows the uid it asked for: see replacement.go.
//
// A container's umask, signals and personality do not depend on the shell that started the node. Its soft limits for
// open files (up to 1,048,576), processes, memory, file size and CPU time are raised to the node's hard limits, and the
// stack has at least 8 MiB. Other limits, the nice value, the CPU affinity and the OOM score are the node's.
package container
