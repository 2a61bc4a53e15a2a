// Package calltest tests how code ends when a system call fails. It looks at the whole process, so its tests must not
// run in parallel.
package calltest

import (
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// ChecksDescriptors fails the test if it ends with more open descriptors than it has now.
func ChecksDescriptors(t *testing.T) {
	count := func() int {
		open, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Fatal(err)
		}
		return len(open)
	}
	before := count()
	t.Cleanup(func() {
		defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a finalizer would close a forgotten file
		eventually.Within(20*time.Second).True(t, "all new descriptors are closed", func() bool { return count() <= before })
	})
}

// Fails calls open while a system call fails. open has to report that error, and leave no descriptor behind.
func Fails(t *testing.T, call uint32, open func() error) {
	t.Run(fmt.Sprint("system call ", call), func(t *testing.T) {
		ChecksDescriptors(t)
		lab.FailCall(t, call, 0, unix.ENOMEM)
		wantError(t, open(), unix.ENOMEM)
	})
}

// WithFewDescriptors calls open with ever higher limits of descriptors, until it succeeds. So each call that opens one
// fails in turn. open has to report that error, and leave no descriptor behind.
func WithFewDescriptors(t *testing.T, open func() error) {
	t.Run("few descriptors", func(t *testing.T) {
		ChecksDescriptors(t)
		var usual unix.Rlimit
		_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &usual) // fails only for a bad pointer
		defer func() { _ = unix.Setrlimit(unix.RLIMIT_NOFILE, &usual) }()
		for limit := uint64(3); !t.Failed(); limit++ {
			if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: limit, Max: usual.Max}); err != nil {
				t.Fatal(err)
			}
			err := open()
			if err == nil && limit > 3 {
				return
			}
			wantError(t, err, unix.EMFILE)
		}
	})
}

// wantError compares texts, because some libraries do not wrap their errors.
func wantError(t *testing.T, err error, want unix.Errno) {
	if err == nil || !strings.Contains(err.Error(), want.Error()) {
		t.Errorf("error %v, want %q", err, want.Error())
	}
}
