package statedir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// dirWith returns a directory with one file.
func dirWith(t *testing.T, name string) (dir, file string) {
	t.Helper()
	dir = t.TempDir()
	file = filepath.Join(dir, name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte("text"), 0o600)); err != nil {
		t.Fatal(err)
	}
	return dir, file
}

// A file that only resembles one of ovnd's stays, and keeps a new node out of its directory.
func TestClearGoesByForms(t *testing.T) {
	for name, isOwn := range map[string]bool{
		"builds/942148656/2094214865/a":                true,
		"builds/20270101-nightly/20270101-logs/a":      false,
		"builds/20270101120000/20270101120000/a":       false,
		"builds/17/18/a":                               false,
		"images/references.json.942148656":             true,
		"images/references.json.20270101.bak":          false,
		"containers/" + strings.Repeat("a", 64) + "/a": true,
		"containers/" + strings.Repeat("a", 63) + "/a": false,
		"volumes/db/_data/rows":                        true,
		"volumes/db/rows":                              false,
		"cli-plugins/docker-buildx":                    false,
	} {
		dir, file := dirWith(t, name)
		if !isOwn && CheckFree(dir) == nil {
			t.Errorf("a directory with %s is accepted", name)
		}
		if err := Root.Clear(dir, os.RemoveAll); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(file); (err != nil) != isOwn {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestLinkOfComposeIsOwn(t *testing.T) {
	dir, file := dirWith(t, "cli-plugins/docker-buildx")
	if err := errors.Join(os.Remove(file), os.Symlink(ProgramLink, file)); err != nil {
		t.Fatal(err)
	}
	if err := CheckFree(dir); err != nil || !Root.Owns(dir, file) {
		t.Errorf("the link counts as the user's: %v", err)
	}
}
