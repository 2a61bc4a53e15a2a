package users

import (
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

// With Mode.Owners, a signal interrupts a call that waits for the server, although stat and getuid never fail with EINTR otherwise. The
// kernel repeats the call only if the handler has SA_RESTART. Shells leave that flag out for SIGCHLD, which they get
// whenever a background job ends. Their waits (sigsuspend, poll and select) end in spite of it.

// saRestart is SA_RESTART on all ABIs here.
const saRestart = 0x10000000

// restartAfterSignal adds SA_RESTART to the new action of rt_sigaction(2), which the kernel then installs.
func (c *call) restartAfterSignal(a arguments) result {
	const sigIgnore = 1
	flagsAddr := a[1] + 8 // after the handler
	if c.abi.Is32Bit() || c.abi == seccomp.X32 {
		flagsAddr = a[1] + 4
	}
	var handler, flags uint32 // their low halves
	if c.read(a[1], bytesOf(&handler)) != nil || c.read(flagsAddr, bytesOf(&flags)) != nil || handler <= sigIgnore || flags&saRestart != 0 {
		return byKernel
	}
	if !isInterruptible() || c.isWritable(flagsAddr) {
		_ = c.write(flagsAddr, bytesOf(new(flags|saRestart))) // a constant action stays as it is
	}
	if c.held { // the kernel cannot execute this call any more, so the thread repeats it
		return outcome(errInterrupted)
	}
	return byKernel
}

// isWritable reports whether the caller may write to an address.
func (c *call) isWritable(addr uint64) bool {
	return slices.ContainsFunc(mappingsOf(c.PID), func(m mapping) bool { return m.has(addr) && strings.HasPrefix(m.permissions, "rw") })
}
