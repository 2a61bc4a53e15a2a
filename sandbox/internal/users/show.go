package users

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/imagefs/owners"
)

// Without Mode.Owners the kernel answers getuid(2). Its wait for the server could be interrupted by a signal, and the caller
// would take EINTR for its ID. After a change of IDs, the server shows them to a process in one of three ways:
//
//	namespace.go   The process has given up root for good, or has regained it. It joins a user namespace in which the
//	               container's one ID is the new user, so getuid, files and /proc agree.
//	stubs.go       The process may return to root, or keeps capabilities. It would lose those in a namespace, so only
//	               getuid and its siblings in the C library return the new IDs. sshd, Squid and logrotate check them.
//	not at all     The process has given up root for good, but cannot join a namespace, as one with threads cannot.
//	               It stays the user who owns its files, until it executes a program.

// show gives the caller other credentials, lets it see them, and then returns r. For byKernel the caller is starting a program.
func (c *call) show(next credentials, r result) result {
	next.hidden = false
	if c.server.cfg.Owners || next.isShown() && !next.patched {
		return c.become(next, r)
	}
	runtime.LockOSThread() // a tracer is a thread
	defer runtime.UnlockOSThread()
	if !c.held && unix.PtraceSeize(int(c.PID)) != nil { // it has a debugger
		next.hidden = true
		return c.become(next, r)
	}
	c.held = true
	threads, _ := statusField(c.PID, "Threads", 10) // the process may have ended
	target, err := c.offerNamespace(next, threads)
	if errors.Is(err, errInterrupted) {
		return outcome(err)
	}
	t, err := c.interrupt()
	if err != nil {
		return outcome(err)
	}
	if target != nil && t.join(target) == nil {
		next.namespace, next.shown, next.joined = target.inode, target.user, true
	}
	// A program that starts now has nothing to verify. A process that has called setuid does, unless it has threads by then.
	next.hidden = next.isFinal() && next.user.effective != next.shown.UID && (r.byKernel || threads > 1)
	t.patchStubs(&next, threads > 1, r.byKernel)
	if err := c.record(next); err != nil && !r.byKernel {
		r = outcome(err)
	}
	t.detach(r)
	return r
}

// isShown reports whether the kernel's answers are the real and effective IDs.
func (c credentials) isShown() bool { return c.answers() == c.kernelAnswers() }

// answers returns the results of stubCalls.
func (c credentials) answers() [4]uint32 {
	if c.hidden {
		return c.kernelAnswers()
	}
	return [4]uint32{c.user.real, c.user.effective, c.group.real, c.group.effective}
}

func (c credentials) kernelAnswers() [4]uint32 {
	return [4]uint32{c.shown.UID, c.shown.UID, c.shown.GID, c.shown.GID}
}

// isFinal reports whether the process has one user ID, and no capabilities from an earlier one.
func (c credentials) isFinal() bool { return c.user == sameIDs(c.user.real) && !c.keptCaps }

// wantedUser returns the user that the kernel should show in place of the present one, if any.
func (c credentials) wantedUser() (user owners.Owner, ok bool) {
	switch c.user.effective {
	case c.shown.UID:
		return user, false
	case 0: // by a program such as sudo, which checks that root owns its configuration
		return owners.Root, true
	}
	return owners.Owner{UID: c.user.effective, GID: c.group.effective}, c.isFinal()
}

// startProgram changes the caller's IDs as execve(2) does, if the caller has just executed a program. C libraries and Go's
// runtime make the calls that lead here before a signal handler or a second thread exists, so nothing interrupts them.
func (c *call) startProgram(arguments) result {
	if c.server.repeating[c.PID] {
		delete(c.server.repeating, c.PID)
		return byKernel
	}
	exe, err := c.keep(unix.Open(fmt.Sprintf("/proc/%d/exe", c.PID), unix.O_PATH|unix.O_CLOEXEC, 0))
	if err != nil || !isNewProgram(c.PID) {
		return byKernel
	}
	f, err := c.findAt(location{base: exe}, 0)
	if err != nil {
		return byKernel
	}
	next := c.afterExec(f)
	next.patched = false
	if r := c.show(next, byKernel); r.interrupted {
		return r
	}
	return byKernel
}

// isNewProgram reports false for the child of fork(2) and for a process with threads, which make the same calls.
func isNewProgram(pid uint32) bool {
	const flagsField, threadsField, forkNoExec = 6, 17, 0x40  // after the name: see proc_pid_stat(5), and PF_FORKNOEXEC
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)) // the process may have ended
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	var flags uint64
	if len(fields) <= threadsField || fields[threadsField] != "1" {
		return false
	}
	_, err := fmt.Sscan(fields[flagsField], &flags)
	return err == nil && flags&forkNoExec == 0
}
