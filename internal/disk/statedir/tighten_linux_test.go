package statedir

import (
	"errors"
	"os"
	"testing"
)

func TestOwnDirectoryIsTightened(t *testing.T) {
	p := Paths{StateDir: t.TempDir()}
	p.RuntimeDir = p.StateDir + "/run"
	open := func(mode os.FileMode) error {
		if err := errors.Join(os.Chmod(p.StateDir, mode), os.Chmod(p.RuntimeDir, mode)); err != nil {
			t.Fatal(err)
		}
		return p.Prepare()
	}
	if err := os.Mkdir(p.RuntimeDir, 0o700); err != nil {
		t.Fatal(err)
	}
	if open(0o770) == nil {
		t.Error("a directory in which no daemon has run was taken")
	}
	if err := os.WriteFile(LockFile.In(p.StateDir), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if open(0o777) == nil {
		t.Error("a directory that everybody could write was taken")
	}
	if err := open(0o770 | os.ModeSetgid); err != nil {
		t.Errorf("after an fsGroup: %v", err)
	}
	if info, _ := os.Stat(p.StateDir); info.Mode() != os.ModeDir|0o700 {
		t.Errorf("the mode is %v", info.Mode())
	}
}
