package users

import (
	"bytes"
	"encoding/binary"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

/* Patching getuid in a running process

Programs such as sshd change their IDs, and then call getuid(2) or one of its three siblings to check the change. The
change is only emulated, so the kernel still answers with the old ID. This file makes one process get the emulated IDs.
show.go decides which processes need that.

A seccomp filter cannot do this job. The container's filter applies to all of its processes, and a further filter for
one process cannot reach the server. So the server changes the code that makes the call. In glibc and musl that code is
a stub of two instructions, which the server overwrites with two instructions of the same length:

	         the C library's (stubCode)   patched (constantCode)
	amd64    MOV EAX, number; SYSCALL     MOV EAX, id; NOP
	arm64    MOVZ X8, number; SVC 0       MOVZ W0, low half of id; MOVK W0, high half

The server writes with ptrace(2), as a debugger sets a breakpoint. The process gets a private copy of the page, and the
library's file does not change. Children inherit the patch, and execve(2) ends it. Three rules must hold:

  - No other process may see the patch. So the server skips shared mappings, and the child of vfork(2), which runs in
    its parent's memory. It recognizes such a child only where kcmp(2) works.
  - The server overwrites only a stub or an earlier patch. It remembers where a file's stubs are, but checks the bytes
    before each write.
  - The server restores the original stubs only in a process with one thread. It has stopped only the calling thread,
    and another thread may be between the two instructions. That thread would make a system call with a wrong number,
    which on amd64 is the ID. A process with threads gets a patch that returns the kernel's answers instead.

Writing a patch has the same race, and nothing guards against it. A thread that is between the two instructions makes no
system call, but may get a wrong ID once. At the first patch on amd64, it gets the number of the call.

Patching may fail, as it does for all 32-bit programs. The call that changed the IDs still succeeds, and the process is
marked as hidden: it goes on seeing the kernel's IDs. But an earlier patch stays, and still returns the earlier IDs. */

// stubCalls are the system calls whose stubs the server patches. They cannot fail, so no program checks them for
// errors.
var stubCalls = [4]string{"getuid", "geteuid", "getgid", "getegid"}

const (
	// maxMapping limits the code that the server searches for stubs, in bytes for each file.
	maxMapping = 32 << 20
	// maxSearched limits the files whose stubs the server remembers.
	maxSearched = 1024
)

// A stub is the code of one of stubCalls.
type stub struct {
	offset uint64 // in its mapping
	call   int    // index in stubCalls
}

// stubCode returns the instructions with which a C library makes the system call stubCalls[call].
func stubCode(abi seccomp.ABI, call int) []byte {
	number, add := numbers()[stubCalls[call]][abi], binary.LittleEndian.AppendUint32
	if abi == seccomp.ARM64 {
		return add(add(nil, 0xd2800008|number<<5), 0xd4000001) // MOVZ X8, number; SVC 0
	}
	return append(add([]byte{0xb8}, number), 0x0f, 0x05) // MOV EAX, number; SYSCALL
}

// constantCode returns instructions that load id as the result, and make no system call. They are as long as stubCode.
func constantCode(abi seccomp.ABI, id uint32) []byte {
	add := binary.LittleEndian.AppendUint32
	if abi == seccomp.ARM64 {
		return add(add(nil, 0x52800000|id&0xffff<<5), 0x72a00000|id>>16<<5) // MOVZ W0, low; MOVK W0, high
	}
	return append(add([]byte{0xb8}, id), 0x66, 0x90) // MOV EAX, id; NOP
}

// isConstantCode reports whether code begins with a result of constantCode.
func isConstantCode(abi seccomp.ABI, code []byte) bool {
	word := binary.LittleEndian.Uint32
	// Read the ID from where a patch would have it, and compare the code with the patch for that ID.
	id := word(code[1:])
	if abi == seccomp.ARM64 {
		id = word(code)>>5&0xffff | word(code[4:])>>5<<16
	}
	return bytes.HasPrefix(code, constantCode(abi, id))
}

// patchStubs makes getuid and its siblings return next.answers() in the thread's process. It records the outcome in
// next.patched and next.hidden. starting means that the process has just executed a program.
func (t *tracee) patchStubs(next *credentials, hasThreads, starting bool) {
	kernelSuffices := next.isShown()
	if kernelSuffices && !next.patched {
		return
	}
	restore := kernelSuffices && !hasThreads // another thread may be in the middle of a stub
	written := false
	if t.mayPatch(starting) {
		written = t.writeStubs(next.answers(), restore, starting)
	}
	if !written && !kernelSuffices {
		next.hidden = true // so that getresuid(2), which the server answers, agrees with getuid
	}
	next.patched = written && !restore
}

// mayPatch reports whether the server has a patch for the process's ABI, and the patch would not reach its parent.
func (t *tracee) mayPatch(starting bool) bool {
	if t.abi != seccomp.AMD64 && t.abi != seccomp.ARM64 {
		return false
	}
	return starting || !sharesMemoryWithParent(t.PID) // execve(2) gives a process memory of its own
}

// writeStubs patches the stubs to return answers, or restores their original code. It reports whether it has written at
// least one stub.
func (t *tracee) writeStubs(answers [4]uint32, restore, starting bool) (written bool) {
	for _, m := range mappingsOf(t.PID) {
		isPrivateCode := strings.Contains(m.permissions, "xp")
		// A call such as setuid comes from the C library, so its address identifies the mapping. A starting program
		// calls from its dynamic linker, so the library may be in any mapping.
		mayBeLibc := starting || m.has(t.At)
		if !isPrivateCode || !mayBeLibc {
			continue
		}
		for _, s := range t.stubsIn(m) {
			code := constantCode(t.abi, answers[s.call])
			if restore {
				code = stubCode(t.abi, s.call)
			}
			if t.replace(m.start+s.offset, s.call, code) {
				written = true
			}
		}
	}
	return written
}

// sharesMemoryWithParent reports true for the child of vfork(2).
func sharesMemoryWithParent(pid uint32) bool {
	const kcmpVM = 1
	parent, _ := statusField(pid, "PPid", 10) // the process may have ended
	order, _, errno := unix.Syscall6(unix.SYS_KCMP, uintptr(pid), uintptr(parent), kcmpVM, 0, 0, 0)
	return errno == 0 && order == 0
}

// stubsIn returns the stubs in a mapping. It searches each file only once and remembers the offsets, because a search
// finds nothing in a process that is patched or has inherited a patch. It returns no stubs for anonymous memory, or
// beyond maxMapping and maxSearched.
func (t *tracee) stubsIn(m mapping) (found []stub) {
	s := t.server
	s.mu.Lock()
	found, known := s.stubs[m.source]
	full := len(s.stubs) >= maxSearched
	s.mu.Unlock()
	if known || full || m.source.inode == 0 || m.end-m.start > maxMapping {
		return found
	}
	code := make([]byte, m.end-m.start)
	if t.read(m.start, code) != nil {
		return nil
	}
	for call := range stubCalls {
		pattern := stubCode(t.abi, call)
		for from := 0; ; from++ {
			i := bytes.Index(code[from:], pattern)
			if i < 0 {
				break
			}
			from += i
			found = append(found, stub{uint64(from), call})
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stubs[m.source] = found
	return found
}

// replace writes code over the stub or the earlier patch at addr, and reports whether it did. It leaves any other code
// alone: the file may have been replaced since stubsIn searched it.
func (t *tracee) replace(addr uint64, call int, code []byte) bool {
	var word [8]byte
	if t.read(addr, word[:]) != nil {
		return false
	}
	isOriginal := bytes.HasPrefix(word[:], stubCode(t.abi, call))
	if !isOriginal && !isConstantCode(t.abi, word[:]) {
		return false
	}
	// One write replaces both instructions. On amd64 they have seven bytes, and the eighth keeps its value. Unlike
	// process_vm_writev(2), PTRACE_POKETEXT can write to read-only code.
	copy(word[:], code)
	_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_POKETEXT, uintptr(t.PID), uintptr(addr), uintptr(binary.LittleEndian.Uint64(word[:])), 0, 0)
	return errno == 0
}
