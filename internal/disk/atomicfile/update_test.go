package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func wantContent(t *testing.T, path, want string) {
	t.Helper()
	if got, _ := os.ReadFile(path); string(got) != want {
		t.Errorf("%s has %q, want %q", path, got, want)
	}
}

// TestUpdateTriesAgain: the latest content arrives when it can, and a removed file does not come back.
func TestUpdateTriesAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		kept, removed, overtaken := filepath.Join(dir, "kept"), filepath.Join(dir, "removed"), filepath.Join(dir, "overtaken")
		roomAt := time.Now().Add(time.Minute)
		full := func(path string, data []byte) error {
			if time.Now().Before(roomAt) {
				return syscall.ENOSPC
			}
			return Write(path, data)
		}
		if err := Update(kept, nil, full, Forever); err == nil || errors.Is(err, ErrPostponed) {
			t.Errorf("a new file: %v", err)
		}
		for _, path := range []string{kept, removed, overtaken} {
			if err := errors.Join(Write(path, []byte("old")), Update(path, []byte("new"), full, Forever)); !errors.Is(err, ErrPostponed) {
				t.Fatal(err)
			}
		}
		if err := errors.Join(os.Remove(removed), Update(overtaken, []byte("newer"), Write, Forever)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		for path, want := range map[string]string{kept: "new", removed: "", overtaken: "newer"} {
			wantContent(t, path, want)
		}
		if HasPostponed() {
			t.Error("an update is left")
		}
	})
}

// TestUpdateOnStalledDisk: only the first update of a file waits, the last one wins, and a removal beats them all.
func TestUpdateOnStalledDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kept, removed := filepath.Join(t.TempDir(), "kept"), filepath.Join(t.TempDir(), "removed")
		began := time.Now()
		stalled := func(path string, data []byte) error {
			time.Sleep(time.Until(began.Add(time.Minute)))
			return WriteCache(path, data)
		}
		for _, text := range []string{"first", "second", "last"} {
			for _, path := range []string{kept, removed} {
				if err := Update(path, []byte(text), stalled, time.Second); !errors.Is(err, ErrPostponed) {
					t.Fatal(err)
				}
			}
		}
		if took := time.Since(began); took != 2*time.Second {
			t.Errorf("the updates have taken %v", took)
		}
		if err := Remove(removed); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		wantContent(t, kept, "last")
		wantContent(t, removed, "")
	})
}
