package statedir

import (
	"os"
	"path/filepath"
	"testing"
)

// A guest or worker of 0.10 had its socket in such a directory.
func TestUsualSocketPathStays(t *testing.T) {
	p, err := Resolve(filepath.Join(t.TempDir(), "a%2Fb"))
	if err != nil {
		t.Fatal(err)
	}
	defer p.RemoveShortRuntimeDir()
	lock, err := p.Lock(os.ErrExist)
	if err != nil {
		t.Fatal(err)
	}
	link := filepath.Join(p.StateDir, "run", "ovnd.sock")
	if target, err := os.Readlink(link); target != p.APISocket {
		t.Errorf("the link leads to %q: %v", target, err)
	}
	lock.Close()
	if _, err := os.Lstat(link); err == nil {
		t.Error("the link is left, so 0.10 would not start")
	}
}
