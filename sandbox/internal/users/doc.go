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
package users
