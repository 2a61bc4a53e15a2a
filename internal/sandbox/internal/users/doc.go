// Package users emulates user IDs in a container whose processes and files all have one real ID. A seccomp filter
// answers some system calls itself, and passes others to a [Server] in the shim: see seccomp_unotify(2).
//
//	                          without a listener   ovnd.users=none    ids (the default)   all, and build steps
//	setuid, setgroups, …      succeed              succeed            change the IDs      the same
//	getuid, getgid                                                    see show.go         show them
//	getresuid, SO_PEERCRED                                            show them           the same
//	getgroups                                      shows the user's   shows them          the same
//	a set-user-ID program                                             at its start        in execve
//	socket, raw                                                       works after setuid
//	setxattr of an ACL                                                sets the mode       the same
//	sigaction for SIGCHLD                                                                 SA_RESTART
//	chown                     succeeds             is recorded        is recorded         is recorded
//	chmod to set-user-ID                           records the user   records the user
//	stat, access                                                                          go by the recorded owner
//	open, mkdir, symlink, …                                                               record the creator
//	mknod of a device         succeeds             succeeds           succeeds            succeeds
//
// A call to the server takes some tens of microseconds, so by default a container makes none on its hot paths.
// Package owners has the form of the records. The kernel enforces no permissions between the emulated users.
//
// 32-bit programs are emulated alike (abi.go), but their stubs are not replaced. hold.go has what kernels before 5.19 need.
//
// The server acts on paths that a process chooses. It has the container's root as its own, and follows no magic
// link of /proc, so it reaches only files that the process can reach too.
//
// # Limits
//
// A process that gives up root normally sees its new user in getuid and as the owner of all files. It cannot return to
// root, and loses root's network capabilities, except for raw sockets. The following processes still see root as the
// owner.
//
// If a process has threads when it calls setuid, or runs under a debugger, getuid returns root too. The programs that a
// process with threads starts do get the new user.
//
// If a process may return to root, as after seteuid, or keeps capabilities, the server patches getuid in its memory.
// That works only in 64-bit programs with glibc or musl. The same holds for a process with ambient capabilities or its
// own seccomp filter, and in a container with NET_ADMIN or SYS_ADMIN whose image has a program such as sudo; the
// programs that these processes start run as root.
//
// Each call to the server can fail with EINTR if a signal's handler lacks SA_RESTART. An interrupted getuid returns
// 4294967292.
//
// In a build step, only access and chown refuse what Linux would refuse. All threads of a process have the same IDs. A
// socket, and a symbolic link or FIFO of an earlier step, appears to belong to its directory's owner. The obsolete
// calls with 16-bit IDs are not emulated. Linux allows only one seccomp listener, and WSL's mirrored networking and
// some containers already use it.
package users
