package image

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestLayerPathsStayInside(t *testing.T) {
	root := filepath.Join(t.TempDir(), "layer")
	if err := errors.Join(os.Mkdir(root, 0o700), os.Symlink("..", filepath.Join(root, "link"))); err != nil {
		t.Fatal(err)
	}
	p, err := openDirPath(root, true)
	if err != nil {
		t.Fatal(err)
	}
	defer p.close()
	for name, inside := range map[string]bool{"a/file": true, "../file": false, "a/../../file": false, "link/file": false} {
		if _, _, err := p.parent(name); (err == nil) != inside {
			t.Errorf("%s: %v", name, err)
		}
	}
}
