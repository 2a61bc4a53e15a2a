package users

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
)

/* Showing a process its emulated IDs

When a process calls setuid(2) or a similar call, the server only records new credentials. The kernel knows nothing of
them. But programs check their IDs afterwards, and compare them with the owners of their files. This file makes the
process see the change.

The simple way is to let the server answer getuid(2) and stat(2), and Mode.Owners does so. But each such call then takes
tens of microseconds. A signal can also interrupt the wait for the server, and the caller of getuid would take EINTR for
its ID. So by default the kernel answers these calls. The server acts only when the IDs change or a program starts, in
one of three ways:

	namespace.go   The process has given up root for good, or has regained it. It joins a user namespace in which the
	               container's one ID is the new user, so getuid, files and /proc agree.
	stubs.go       The process may return to root, or keeps capabilities, which it would lose in a namespace. The
	               server patches its C library, so getuid and its siblings return the new IDs, while files and
	               /proc do not change. sshd, Squid and logrotate check these calls. A process with one thread that
	               has called setuid and cannot join a namespace is patched too.
	not at all     The process has given up root for good and cannot join a namespace, and it has threads or is just
	               starting. It still sees itself as the user who owns its files. The same happens to a process that
	               the server cannot trace or patch.

The recorded credentials must say what the process really sees, because the server's answers to getresuid(2) and
SO_PEERCRED have to agree with getuid. Three fields do that:

	shown     the user and group that the kernel reports in the process's user namespace
	patched   the C library returns constants, and does not ask the kernel
	hidden    the process sees shown in place of its emulated IDs

These fields are wrong in one case: a process has a patch, and the server cannot change it, as under a debugger or in
the child of vfork(2). getuid then returns the IDs of the old patch, while the server answers with shown.

The server decides again at each change of IDs, and each time the process executes a program. */

// show records next as the caller's credentials, and makes the caller see them where that is possible. It returns the
// result of the call, which is r unless a step fails. r is byKernel if the caller is starting a program.
func (c *call) show(next credentials, r result) result {
	next.hidden = false
	alreadyVisible := next.isShown() && !next.patched
	if c.server.cfg.Owners || alreadyVisible {
		return c.become(next, r)
	}
	runtime.LockOSThread() // ptrace(2) accepts requests only from the thread that has attached
	defer runtime.UnlockOSThread()
	if !c.held && unix.PtraceSeize(int(c.PID)) != nil { // the caller has another tracer, such as a debugger
		next.hidden = true
		return c.become(next, r)
	}
	c.held = true
	threads, _ := statusField(c.PID, "Threads", 10) // the process may have ended
	// The server can give the caller a descriptor only while the call waits, so this comes before interrupt. After any
	// error but errInterrupted, show continues without a namespace.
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
	starting, hasThreads := r.byKernel, threads > 1
	// Without a namespace, a patched getuid disagrees with the owner of the process's files. After a final change that
	// is worthwhile only if the process may verify the change. A starting program has made no change. A process that
	// already has threads, as Node.js and Go do, gets no new IDs either: if it does verify, it finds the kernel's.
	lacksNamespace := next.isFinal() && next.user.effective != next.shown.UID
	mayVerify := !starting && !hasThreads
	next.hidden = lacksNamespace && !mayVerify
	t.patchStubs(&next, hasThreads, starting)
	if err := c.record(next); err != nil && !starting {
		r = outcome(err)
	}
	t.detach(r)
	return r
}

// isShown reports whether the kernel already gives the answers that the process should get. That is always true for
// hidden credentials.
func (c credentials) isShown() bool { return c.answers() == c.kernelAnswers() }

// answers returns the results that the process should get from stubCalls, in that order.
func (c credentials) answers() [4]uint32 {
	if c.hidden {
		return c.kernelAnswers()
	}
	return [4]uint32{c.user.real, c.user.effective, c.group.real, c.group.effective}
}

func (c credentials) kernelAnswers() [4]uint32 {
	return [4]uint32{c.shown.UID, c.shown.UID, c.shown.GID, c.shown.GID}
}

// isFinal reports whether the process keeps no way back to an earlier user: all its user IDs are equal, and it has kept
// no capabilities.
func (c credentials) isFinal() bool { return c.user == sameIDs(c.user.real) && !c.keptCaps }

// wantedUser returns the user whose namespace the process should join. ok is false if the kernel shows the effective
// user already, or if that user is not root and the change is not final.
func (c credentials) wantedUser() (user owners.Owner, ok bool) {
	switch c.user.effective {
	case c.shown.UID:
		return user, false
	case 0: // by a program such as sudo, which checks that root owns its configuration
		return owners.Root, true
	}
	return owners.Owner{UID: c.user.effective, GID: c.group.effective}, c.isFinal()
}

// startProgram changes the caller's IDs as execve(2) does, if the caller has just executed a program. The kernel then
// executes the call itself.
//
// It handles set_tid_address(2) and sched_getaffinity(2), which mark the start of a program. C libraries and Go's
// runtime make these calls before a signal handler or a second thread exists, so nothing interrupts them.
func (c *call) startProgram(arguments) result {
	if c.server.repeating[c.PID] { // this start was handled, and tracee.detach has made the thread call again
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
	next.patched = false // execve has replaced the patched memory
	if r := c.show(next, byKernel); r.interrupted {
		return r
	}
	return byKernel
}

// isNewProgram reports whether a process has one thread, and has executed a program since it was forked. The child of
// fork(2) and a process with threads make the same calls as a starting program, but must keep their IDs.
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
