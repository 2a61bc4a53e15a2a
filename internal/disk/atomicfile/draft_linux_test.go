package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestDraft(t *testing.T) {
	dir := t.TempDir()
	path, abandoned := filepath.Join(dir, "file"), filepath.Join(dir, draftPrefix+"old"+draftSuffix)
	if err := errors.Join(Write(path, []byte("old")), Write(abandoned, nil), os.Chtimes(abandoned, time.Time{}, time.Unix(1, 0))); err != nil {
		t.Fatal(err)
	}
	expect := func(want string) {
		t.Helper()
		entries, _ := os.ReadDir(dir)
		if got, _ := os.ReadFile(path); string(got) != want || len(entries) != 1 {
			t.Errorf("the directory has %v, and the file %q, want only %q", entries, got, want)
		}
	}
	d, err := NewDraft(path)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	_, err = d.Write([]byte("new"))
	if probe, unsupported := createUnnamed(dir, "probe"); unsupported == nil {
		probe.Close()
		expect("old") // what SIGKILL would leave
	}
	if err := errors.Join(err, d.Commit()); err != nil {
		t.Fatal(err)
	}
	expect("new")
}
