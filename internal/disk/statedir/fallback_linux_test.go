package statedir

import (
	"os"
	"path/filepath"
	"testing"
)

func TestFallbackForAnUnusableDirectory(t *testing.T) {
	usable := pathsIn(t.TempDir(), filepath.Join(t.TempDir(), "run"))
	if got, reason := usable.OrFallback(); got != usable || reason != nil {
		t.Errorf("a usable directory gives %s: %v", got.StateDir, reason)
	}
	unusable := pathsIn(filepath.Join(os.DevNull, usable.StateDir), usable.RuntimeDir) // also for root
	fallback, reason := unusable.OrFallback()
	if reason == nil {
		t.Fatal("it has no fallback")
	}
	t.Cleanup(func() { os.RemoveAll(fallback.StateDir) })
	if unusable.OrRunningFallback() != unusable {
		t.Error("commands use the fallback although no guest runs there")
	}
	lock, err := fallback.Lock(os.ErrExist)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if got := unusable.OrRunningFallback(); got != fallback {
		t.Errorf("commands look in %s, and the guest runs in %s", got.StateDir, fallback.StateDir)
	}
}
