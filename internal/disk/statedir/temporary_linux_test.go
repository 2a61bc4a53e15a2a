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
	if err := p.Prepare(); err != nil {
		t.Fatal(err)
	}
	if target, err := os.Readlink(filepath.Join(p.StateDir, "run", "ovnd.sock")); target != p.APISocket {
		t.Errorf("the link leads to %q: %v", target, err)
	}
}
