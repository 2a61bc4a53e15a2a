package test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestCacheIsNotPassedOverInSilence(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o022))
	for mode, want := range map[os.FileMode]struct {
		used bool
		text string
	}{0o700: {used: true}, 0o755: {true, "from 755 to 700"}, 0o777: {false, "is not used"}} {
		top, err := os.MkdirTemp("/tmp", "") //nolint:usetesting // TMPDIR may be closed to others
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { os.RemoveAll(top) })
		t.Setenv("XDG_CACHE_HOME", top)
		t.Setenv("TMPDIR", t.TempDir())
		cache := filepath.Join(os.Getenv("XDG_CACHE_HOME"), "ovnd", "test")
		if err := os.MkdirAll(filepath.Join(cache, "images"), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(cache, mode); err != nil {
			t.Fatal(err)
		}
		for dir := filepath.Dir(cache); len(dir) >= len(top); dir = filepath.Dir(dir) {
			if err := os.Chmod(dir, 0o755); err != nil {
				t.Fatal(err)
			}
		}
		var out strings.Builder
		dir, err := openCache(&out)
		if err != nil || (dir == cache) != want.used || (out.Len() == 0) != (want.text == "") || !strings.Contains(out.String(), want.text) {
			t.Errorf("mode %o: %s, %v, %q", mode, dir, err, out.String())
		}
	}
}
