//go:build !amd64

package freezer

// restartSystemCall does nothing: elsewhere the kernel decides about a restart before a thread stops. So
// epoll_wait(2) and a few other calls fail with EINTR, as they do after the pause of a cgroup.
func restartSystemCall(int) {}
