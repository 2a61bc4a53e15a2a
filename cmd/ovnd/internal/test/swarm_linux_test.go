package test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCacheIsNotPassedOverInSilence(t *testing.T) {
	for mode, want := range map[os.FileMode]struct {
		used bool
		text string
	}{0o700: {used: true}, 0o755: {true, "from 755 to 700"}, 0o777: {false, "is not used"}} {
		t.Setenv("XDG_CACHE_HOME", t.TempDir())
		t.Setenv("TMPDIR", t.TempDir())
		cache := filepath.Join(os.Getenv("XDG_CACHE_HOME"), "ovnd", "test")
		if err := os.MkdirAll(filepath.Join(cache, "images"), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(cache, mode); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		dir, err := openCache(&out)
		if err != nil || (dir == cache) != want.used || (out.Len() == 0) != (want.text == "") || !strings.Contains(out.String(), want.text) {
			t.Errorf("mode %o: %s, %v, %q", mode, dir, err, out.String())
		}
	}
}
