// Package connect has the commands that connect programs of this machine to networks without a network device:
// run, proxy, forward, expose, nc and env.
//
// On macOS and Windows, "run" ends its command's processes on SIGTERM or SIGHUP, and kills those that remain after
// 10 s. If "run" itself is killed, the helper ovnd-guard or a job object ends them. On macOS a process survives if its
// parent has already exited, as with a daemon.
package connect
