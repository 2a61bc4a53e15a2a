package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// TestUpdateTriesAgain: the latest content arrives when it can, and a removed file does not come back.
func TestUpdateTriesAgain(t *testing.T) {
	dir := t.TempDir()
	kept, removed, overtaken := filepath.Join(dir, "kept"), filepath.Join(dir, "removed"), filepath.Join(dir, "overtaken")
	full := func(string, []byte) error { return syscall.ENOSPC }
	if err := Update(kept, nil, full); err == nil || errors.Is(err, ErrPostponed) {
		t.Errorf("a new file: %v", err)
	}
	postponed.mu.Lock()
	postponed.timer = time.NewTimer(time.Hour) // the test calls retry
	postponed.mu.Unlock()
	for _, path := range []string{kept, removed, overtaken} {
		if err := errors.Join(Write(path, []byte("old")), Update(path, []byte("new"), full)); !errors.Is(err, ErrPostponed) {
			t.Fatal(err)
		}
	}
	if err := errors.Join(os.Remove(removed), Update(overtaken, []byte("newer"), Write)); err != nil {
		t.Fatal(err)
	}
	postponed.retry()
	for path, want := range map[string]string{kept: "new", removed: "", overtaken: "newer"} {
		if got, _ := os.ReadFile(path); string(got) != want {
			t.Errorf("%s has %q, want %q", path, got, want)
		}
	}
}
