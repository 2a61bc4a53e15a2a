package users

import (
	"strings"
	"testing"

	"github.com/elastic/go-seccomp-bpf/arch"

	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

// TestNumbers holds the number of each rule against the kernel's tables.
func TestNumbers(t *testing.T) {
	for abi, table := range map[seccomp.ABI]*arch.Info{
		seccomp.AMD64: arch.X86_64, seccomp.X32: arch.X32, seccomp.I386: arch.I386, seccomp.ARM64: arch.AARCH64, seccomp.ARM: arch.ARM,
	} {
		for _, r := range append([]rule{{name: "setns"}, {name: "close"}}, rules()...) {
			base, newest := strings.TrimPrefix(r.name, "new"), -1
			for number, name := range table.SyscallNumbers {
				if name == r.name || name == base || name == base+"32" || name == base+"64" {
					newest = max(newest, number)
				}
			}
			if got := numbers()[r.name][abi]; got != uint32(newest) {
				t.Errorf("%s on %s: %d, want %d", r.name, table.Name, got, newest)
			}
		}
	}
}
