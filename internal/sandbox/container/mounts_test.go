package container_test

import (
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/internal/sandbox/container"
)

func TestFileAsSubpath(t *testing.T) {
	volume := t.TempDir()
	write(t, filepath.Join(volume, "conf/app"), "on", 0o644)
	out, code := run(t, testContainer{Args: []string{"cat", "/etc/app"}, Root: container.Root{
		Layers: []string{rootOf(t, "cat")}, Dir: t.TempDir(), Mounts: []container.Mount{{Source: volume, Subpath: "conf/app", Target: "/etc/app", CopyUp: true}},
	}})
	if out != "on" {
		t.Errorf("exit %d: %q", code, out)
	}
}

// A socket can be mounted in a directory of the machine in which no file can be created.
func TestEntryInUnwritableDirectory(t *testing.T) {
	machine, shared := t.TempDir(), t.TempDir()
	write(t, filepath.Join(shared, "socket"), "socket ", 0o644)
	write(t, filepath.Join(machine, "file"), "file ", 0o644)
	write(t, filepath.Join(machine, "dir/inner"), "inner ", 0o644)
	write(t, filepath.Join(machine, "private/key"), "key ", 0o644)
	symlink(t, "file", filepath.Join(machine, "link"))
	script := "cd /run; cat docker.sock file dir/inner link; for f in new file dir/new; do (echo >$f) 2>/dev/null && echo $f; done; echo private/*"
	out, code := run(t, testContainer{Args: []string{"sh", "-c", script}, Root: container.Root{
		Layers: []string{rootOf(t, "sh", "cat")}, Dir: t.TempDir(), Private: []string{filepath.Join(machine, "private")},
		Mounts: []container.Mount{
			{Source: machine, Target: "/run", ReadOnly: true},
			{Source: shared, Entry: "socket", Target: "/run/docker.sock"},
		},
	}})
	if out != "socket file inner file private/*\n" {
		t.Errorf("exit %d: %q", code, out)
	}
}
