// Package seccomp assembles seccomp filters for all ABIs of a machine: a 64-bit kernel also runs 32-bit programs, whose
// system calls have other numbers. It has no tables of names, so shims can use it. The assemblers of the Go libraries
// know only the ABI that they were compiled for.
package seccomp

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// An ABI is a numbering of system calls.
type ABI uint8

// The ABIs of amd64 and arm64 machines.
const (
	AMD64 ABI = iota
	X32
	I386
	ARM64
	ARM
	NumABIs
)

// x32Bit is set in the numbers of x32, which the kernel reports as amd64.
const x32Bit = 0x40000000

// ABIsOf returns the ABIs of a GOARCH, the native one first.
func ABIsOf(goarch string) []ABI {
	if goarch == "arm64" {
		return []ABI{ARM64, ARM}
	}
	return []ABI{AMD64, X32, I386}
}

// ABIs returns the ABIs of this machine.
func ABIs() []ABI { return ABIsOf(runtime.GOARCH) }

// Identify returns the ABI of a call that the kernel reports, and the call's number within that ABI.
func Identify(arch, number uint32) (ABI, uint32) {
	switch {
	case arch == I386.auditArch():
		return I386, number
	case arch == ARM64.auditArch():
		return ARM64, number
	case arch == ARM.auditArch():
		return ARM, number
	case number&x32Bit != 0:
		return X32, number &^ x32Bit
	}
	return AMD64, number
}

// Is32Bit reports whether the kernel ignores the upper half of each argument.
func (a ABI) Is32Bit() bool { return a == I386 || a == ARM }

func (a ABI) auditArch() uint32 {
	return [NumABIs]uint32{unix.AUDIT_ARCH_X86_64, unix.AUDIT_ARCH_X86_64, unix.AUDIT_ARCH_I386, unix.AUDIT_ARCH_AARCH64, unix.AUDIT_ARCH_ARM}[a]
}
