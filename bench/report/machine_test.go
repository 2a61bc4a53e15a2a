package report

import (
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

func TestThisMachine(t *testing.T) {
	m := ThisMachine(1234)
	if m.UID != 1234 || m.Kernel == "" || m.CPU == "" || m.Cores < 1 || m.MemoryBytes < 1<<20 || m.Go != runtime.Version() || m.Arch != runtime.GOARCH || m.Virtualization == "" {
		t.Errorf("incomplete machine description: %+v", m)
	}
	r := example()
	r.Machine = m
	if err := r.Validate(); err != nil {
		t.Error(err)
	}
}

// Neither `go run` nor `go test` records the revision in the program.
func TestVersion(t *testing.T) {
	out, err := exec.Command("git", "rev-parse", "HEAD").Output()
	want := strings.TrimSpace(string(out))
	if err != nil {
		want, _, _ = buildinfo.Read()
	}
	if got := strings.TrimSuffix(Version(), "-dirty"); got != want {
		t.Errorf("version %q, want %q", got, want)
	}
}
