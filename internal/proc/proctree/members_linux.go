package proctree

import (
	"fmt"
	"os"
)

// Members are the processes of a sandbox without a PID namespace. If the shim is killed, the kernel reparents them.
// Their UTS namespace still identifies them, because each sandbox has its own.
type Members struct {
	namespace *os.File // stays open, so that the kernel does not reuse its inode
}

// MembersOf returns the members of a running shim's sandbox. It has none if the shim has no namespaces. Close the result.
func MembersOf(shim int) Members {
	namespace, _ := os.Open(utsPath(shim)) // nil if it has ended
	m := Members{namespace}
	// Such a shim shares this process's namespace, so Kill would hit all of the user's processes there.
	if m.has(os.Getpid()) {
		m.Close()
	}
	return m
}

func utsPath(pid int) string { return fmt.Sprintf("/proc/%d/ns/uts", pid) }

func (m Members) has(pid int) bool {
	own, ownErr := m.namespace.Stat()
	its, err := os.Stat(utsPath(pid))
	return ownErr == nil && err == nil && os.SameFile(own, its)
}

// Kill sends SIGKILL to all members. A killed process cannot fork, so Kill is done when a round finds no new member.
func (m Members) Kill() {
	killed := make(map[Process]bool)
	for before := -1; len(killed) > before; {
		before = len(killed)
		all, _ := List() // without it nothing can be done
		for _, p := range all {
			handle, _ := os.FindProcess(p.PID) // a pidfd, so that the signal goes to the process that is checked
			if m.has(p.PID) && handle.Kill() == nil {
				killed[p] = true
			}
			_ = handle.Release()
		}
	}
}

// Close leaves m without members.
func (m Members) Close() { _ = m.namespace.Close() } // also if it is nil
