// Package users emulates user IDs in a container whose processes and files all have one real ID. A seccomp filter
// answers some system calls itself, and passes others to a [Server] in the shim: see seccomp_unotify(2).
//
//	                            without a listener   container         build step
//	setuid, setgroups, …        succeed              succeed           change the process's IDs
//	getuid, SO_PEERCRED, …                                             show them
//	getgroups                                        shows the user's  shows them
//	chown                       succeeds             is recorded       is recorded
//	chmod to set-user-ID                             records the user
//	stat                                                               shows the recorded owner
//	open, mkdir, symlink, …                                            record the creator
//	execve of set-user-ID                                              changes the IDs
//	mknod of a device           succeeds             succeeds          succeeds
//
// A call to the server takes some tens of microseconds, so a container that serves makes none on its hot paths.
// Package owners has the form of the records. The kernel enforces no permissions between the emulated users.
//
// 32-bit programs are emulated alike: see abi.go. hold.go has what kernels before 5.19 need.
//
// The server acts on paths that a process chooses. It has the container's root as its own, and follows no magic
// link of /proc, so it reaches only files that the process can reach too.
package users
