package buildcache

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"
)

// TestExcess: the entries that were used longest ago go first, and a damaged one is a miss.
func TestExcess(t *testing.T) {
	c := In(t.TempDir(), t.TempDir())
	keyOf := func(digit string) string { return strings.Repeat(digit, 64) }
	damaged := keyOf("d")
	for i, key := range []string{keyOf("a"), keyOf("b"), keyOf("c"), damaged} {
		used := time.Now().Add(-time.Duration(i+1) * time.Hour)
		if err := errors.Join(c.Put(Entry{Key: key, Size: 10}), os.Chtimes(c.path(key), used, used)); err != nil {
			t.Fatal(err)
		}
	}
	old := time.Unix(0, 0)
	if err := errors.Join(os.Truncate(c.path(damaged), 5), os.Chtimes(c.path(damaged), old, old)); err != nil {
		t.Fatal(err)
	}
	_, hasC := c.Get(keyOf("c"))
	if _, hasDamaged := c.Get(damaged); !hasC || hasDamaged {
		t.Errorf("c is found: %v; the damaged entry is found: %v", hasC, hasDamaged)
	}
	list, err := c.List()
	if excess := Excess(list, 25); err != nil || len(excess) != 2 || excess[0].Key != keyOf("b") {
		t.Errorf("beyond 25 bytes are %+v: %v", excess, err)
	}
}

func TestMountInUseStays(t *testing.T) {
	c, e := In(t.TempDir(), t.TempDir()), Entry{Key: "a", Mount: true}
	unlock, err := c.LockMount(t.Context(), e.Key, false)
	if err := errors.Join(err, c.Put(e), os.Mkdir(c.MountDir(e.Key), 0o755)); err != nil {
		t.Fatal(err)
	}
	if removed, err := c.Remove(e, os.RemoveAll); removed || err != nil {
		t.Errorf("in use: removed %v, %v", removed, err)
	}
	if err := os.Remove(c.MountDir(e.Key) + ".lock"); err != nil { // as a restore by tar does first
		t.Fatal(err)
	}
	if removed, err := c.Remove(e, os.RemoveAll); removed || err != nil {
		t.Errorf("in use, with a new lock file: removed %v, %v", removed, err)
	}
	unlock()
	removed, err := c.Remove(e, os.RemoveAll)
	if _, statErr := os.Stat(c.MountDir(e.Key)); !removed || err != nil || statErr == nil {
		t.Errorf("unused: removed %v, %v; its directory: %v", removed, err, statErr)
	}
}
