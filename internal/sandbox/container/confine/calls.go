package confine

import (
	"slices"

	"github.com/elastic/go-seccomp-bpf/arch"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

// An abiTable has the name of an ABI in profiles, and its system calls.
type abiTable struct {
	name  specs.Arch
	calls *arch.Info
}

var abiTables = [seccomp.NumABIs]abiTable{
	seccomp.AMD64: {specs.ArchX86_64, arch.X86_64},
	seccomp.X32:   {specs.ArchX32, arch.X32},
	seccomp.I386:  {specs.ArchX86, arch.I386},
	seccomp.ARM64: {specs.ArchAARCH64, arch.AARCH64},
	seccomp.ARM:   {specs.ArchARM, arch.ARM},
}

// firstPrivateCall is the lowest number of the calls that only x32 or ARM has. New calls get lower numbers.
const firstPrivateCall = 512

// profileNames has the names that profiles use for calls that the tables name differently.
var profileNames = map[string]string{"fstatat": "newfstatat", "arm_sync_file_range": "sync_file_range2"}

// callsInNoTable are the names in Docker's profile that no table has: one of profileNames, and a call of another CPU.
var callsInNoTable = []string{"sync_file_range2", "riscv_hwprobe"}

func isUnknownCall(name string) bool {
	return !slices.Contains(callsInNoTable, name) && !slices.ContainsFunc(abiTables[:], func(t abiTable) bool {
		_, known := t.calls.SyscallNames[name]
		return known
	})
}

// A selector is one way to make a system call.
type selector struct {
	number uint32
	// operation is the first argument of a multiplexer; 0: the call is direct.
	operation uint64
}

// multiplexed has the calls that i386 also offers through socketcall(2) and ipc(2), by their operations.
var multiplexed = map[string][]string{
	"socketcall": {
		1: "socket", "bind", "connect", "listen", "accept", "getsockname", "getpeername", "socketpair", "send", "recv",
		"sendto", "recvfrom", "shutdown", "setsockopt", "getsockopt", "sendmsg", "recvmsg", "accept4", "recvmmsg", "sendmmsg",
	},
	"ipc": {1: "semop", "semget", "semctl", "semtimedop", 11: "msgsnd", "msgrcv", "msgget", "msgctl", 21: "shmat", "shmdt", "shmget", "shmctl"},
}

// selectors returns the system calls of an ABI by their names in profiles.
func selectors(abi seccomp.ABI) map[string][]selector {
	all := make(map[string][]selector)
	for number, name := range abiTables[abi].calls.SyscallNumbers {
		all[name] = append(all[name], selector{number: uint32(number)})
		if alias, ok := profileNames[name]; ok {
			all[alias] = all[name]
		}
		if abi != seccomp.I386 {
			continue
		}
		for operation, inner := range multiplexed[name] {
			if inner != "" {
				all[inner] = append(all[inner], selector{uint32(number), uint64(operation)})
			}
		}
	}
	return all
}
