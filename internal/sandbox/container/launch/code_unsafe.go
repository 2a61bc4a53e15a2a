package launch

import (
	"bytes"
	"unsafe"
)

// start returns the address at which the code of launch_*.s begins, and stop the one at
// which it ends.
func start() uintptr
func stop() uintptr

// code returns a copy of the machine code of launch_*.s. It works at any address,
// because its jumps are relative and it calls no functions.
func code() []byte {
	first := *(*unsafe.Pointer)(unsafe.Pointer(&[]uintptr{start()}[0]))
	return bytes.Clone(unsafe.Slice((*byte)(first), stop()-start()))
}
