// Package sandbox runs commands in namespaces of their own. Their network is TUN devices
// that the node forwards, or veth pairs where there is no TUN; with Spec.HostNetwork it
// is the machine's. It needs no root, no setuid helper and no
// subordinate IDs: the user keeps their own UID and GID inside.
//
//	user's shell
//	└─ ovnd run ─────────── Run: terminal, signals, exit status
//	   │  control socket        ▲ stopped, exited
//	   └─ shim ──────────── MaybeInit: PID 1 of the sandbox
//	      │  node socket    ──► Server, in the node: TUN descriptors (SCM_RIGHTS)
//	      └─ command        no capabilities, own process group
//
// # Which process runs what
//
// This package runs in the node (Start, Server, Session) and in `ovnd run` (Run). Below
// internal/, each package imports only later ones:
//   - shim: the process that sets a sandbox up and outlives the node;
//   - attach: `ovnd attach` and its helper processes, for containers of other engines;
//   - netdev: interfaces, routes and resolver sockets, created inside the namespace;
//   - protocol: the configuration and the messages between shim and node;
//   - logs: the output of tasks, which the shim writes and the node reads;
//   - users: the emulation of user IDs in a container, which the shim serves;
//   - seccomp: the assembler of seccomp filters;
//   - sys: helpers for all processes.
//
// # The shim
//
// The shim is this program, executed again. ps shows it as ovnd-init, and [MaybeInit],
// [IsInit] and messages for users call it the init. It starts with the capabilities of the
// new user namespace: it mounts, makes the devices, their addresses and routes, then drops
// every capability, in all threads. It stays for the sandbox's life. It keeps the
// descriptors of the devices, so that they, the command and its connections outlive the
// node, and hands them to the next node.
//
// A sandbox of `ovnd run` lives as long as a daemon in it, but no longer than its `ovnd
// run`: the control socket closes when that is gone. This holds for SIGKILL too and,
// unlike PR_SET_PDEATHSIG, neither depends on a thread of the caller nor denies the
// command a SIGTERM first. The network alone lives longer, until the sockets have
// delivered what programs sent: see DrainTimeout.
//
// # Tasks
//
// Start makes a sandbox for a task of a service. Its shim has a session of its own and
// outlives the node, also if that is killed: it looks for the next node, and hands it the
// devices, the resolver's sockets and the state of the command. It writes the command's
// output to a log, keeps the exit status until a node has it, and kills
// everything if no node answers for Task.Orphan.
//
// If a task's command fails, its other processes are killed. If it succeeds and leaves a
// daemon, as nginx does, the daemon takes its place. The command of a container is process
// 1 of a PID namespace of its own, so that the kernel ends all others there with it: see
// package container. Where /proc is masked it has none: the shim then ends the others, and
// the node does if the shim is killed.
//
// The node speaks to shims of both kinds through a Session. Node and shim each send the
// other what it has to know, with descriptors: see package protocol. Processes that
// Exec starts are children of the shim.
//
// # What a command sees
//
// Files are the user's own, /tmp and home included, with these exceptions, all
// of them private to the sandbox:
//   - /proc and /sys show the sandbox's processes and network devices;
//   - /etc/hosts has the sandbox's addresses, and /etc/resolv.conf is replaced if
//     Spec.ResolvConf says so; internal/shim/names.go has the rest;
//   - configuration of ssh that belongs to root is copied: see internal/shim/sshconfig.go;
//   - /run, /var/log, /var/lib and /var/cache are copied where the user could not write
//     to them: see internal/shim/skeleton.go.
//
// The environment is the caller's, but for the variables of proxies.
//
// System V and POSIX IPC stay the host's, as X11's shared memory needs.
// A command that root started has UID 0 but, like every command in a sandbox, no
// capabilities: it cannot use root's rights over other users' files. A task of root's has
// another UID, under which it still owns root's files: daemons that run as root try to
// change to another user, which is impossible in a sandbox.
//
// # The machine's /etc
//
// Programs and commands have their own /etc, so the networks' names keep resolving when the machine's DNS settings
// change. All entries but hosts, resolv.conf and nsswitch.conf lead to the machine's. A command of root shares the
// machine's /etc, so that it can write there. It stops resolving the networks' names if a program of the machine
// replaces one of those three files; systemd-resolved does not do that.
package sandbox
