package users

import (
	"bytes"
	"encoding/binary"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/internal/seccomp"
)

// In glibc and musl, getuid is a stub of two instructions: one loads the call's number, the other makes the call. The server
// replaces both by instructions that load the ID, as a debugger sets a breakpoint: in the memory of one process, and not
// in the file. Children inherit that, and execve(2) ends it.
//
// A seccomp filter cannot do this job. It applies to all of a container's processes, and a further filter for
// one process cannot reach the server.

// stubCalls are the calls that cannot fail, so no program checks their result.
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

// stubCode returns the instructions that make a call.
func stubCode(abi seccomp.ABI, call int) []byte {
	number, add := numbers()[stubCalls[call]][abi], binary.LittleEndian.AppendUint32
	if abi == seccomp.ARM64 {
		return add(add(nil, 0xd2800008|number<<5), 0xd4000001) // MOVZ X8, number; SVC 0
	}
	return append(add([]byte{0xb8}, number), 0x0f, 0x05) // MOV EAX, number; SYSCALL
}

// constantCode returns instructions of the same length, which only load the result.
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
	id := word(code[1:])
	if abi == seccomp.ARM64 {
		id = word(code)>>5&0xffff | word(code[4:])>>5<<16
	}
	return bytes.HasPrefix(code, constantCode(abi, id))
}

// patchStubs makes the stubs of the thread's process return next.answers, and notes the outcome in next. A program that is
// starting is still in its dynamic linker; otherwise the call has come from the C library.
func (t *tracee) patchStubs(next *credentials, hasThreads, starting bool) {
	if next.isShown() && !next.patched {
		return
	}
	// Another thread may be between the two instructions, and must not make a call with an ID as its number.
	restore, found := next.isShown() && !hasThreads, false
	if (t.abi == seccomp.AMD64 || t.abi == seccomp.ARM64) && (starting || !sharesMemoryWithParent(t.PID)) {
		for _, m := range mappingsOf(t.PID) {
			if !strings.Contains(m.permissions, "xp") || !starting && !m.has(t.At) {
				continue
			}
			for _, s := range t.stubsIn(m) {
				code := constantCode(t.abi, next.answers()[s.call])
				if restore {
					code = stubCode(t.abi, s.call)
				}
				found = t.replace(m.start+s.offset, s.call, code) || found
			}
		}
	}
	next.hidden, next.patched = next.hidden || !found && !next.isShown(), found && !restore
}

// sharesMemoryWithParent reports true for the child of vfork(2).
func sharesMemoryWithParent(pid uint32) bool {
	const kcmpVM = 1
	parent, _ := statusField(pid, "PPid", 10) // the process may have ended
	order, _, errno := unix.Syscall6(unix.SYS_KCMP, uintptr(pid), uintptr(parent), kcmpVM, 0, 0, 0)
	return errno == 0 && order == 0
}

// stubsIn searches a file's code once, since a process that has inherited replaced stubs no longer shows where they are.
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

// replace overwrites a stub in one step. It reports false if other code is there: the file may have been replaced.
func (t *tracee) replace(addr uint64, call int, code []byte) bool {
	var word [8]byte
	if t.read(addr, word[:]) != nil || !bytes.HasPrefix(word[:], stubCode(t.abi, call)) && !isConstantCode(t.abi, word[:]) {
		return false
	}
	copy(word[:], code)
	_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_POKETEXT, uintptr(t.PID), uintptr(addr), uintptr(binary.LittleEndian.Uint64(word[:])), 0, 0)
	return errno == 0
}
