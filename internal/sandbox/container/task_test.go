package container_test

import (
	"context"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/container/confine"
)

// anyTask is a node that accepts each sandbox.
type anyTask chan *sandbox.Session

func (n anyTask) Attach(_ context.Context, a sandbox.Attachment) error {
	n <- a.Session
	return nil
}

func (anyTask) Detach(string) {}

// runTask runs a script in a container under a real shim, and returns its output.
func runTask(t *testing.T, c sandbox.Container, terminal bool, script string) string {
	t.Helper()
	dir := t.TempDir()
	socket := filepath.Join(dir, "s")
	sessions := make(anyTask, 1)
	server, err := sandbox.NewServer(socket, sessions, slog.New(slog.NewTextHandler(t.Output(), nil)))
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	served := make(chan error)
	go func() { served <- server.Run(ctx) }()
	defer func() { stop(); <-served }()

	attributes := c.Confinement.Attributes
	if c.Confinement, err = confine.Docker(nil, nil); err != nil {
		t.Fatal(err)
	}
	c.Confinement.Attributes, c.Root.Dir = attributes, filepath.Join(dir, "c")
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	child, err := sandbox.Start(ctx,
		sandbox.Spec{ID: strings.Repeat("a", 64), NodeSocket: socket, Token: "token"},
		sandbox.Task{Args: []string{"sh", "-c", script}, TTY: terminal, Container: &c, Log: sandbox.LogConfig{Path: filepath.Join(dir, "log")}},
		&sandbox.Console{Stdout: w, Stderr: w})
	w.Close()
	if err != nil {
		t.Fatal(err)
	}
	out, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	<-child.Done
	_ = os.Chmod(filepath.Join(c.Root.Dir, "work/work"), 0o700) // belongs to the overlay, and nobody may enter it
	select {
	case s := <-sessions:
		if status := s.ExitStatus(); status.Code != 0 {
			t.Errorf("exit %d: %s", status.Code, status.Error)
		}
	default:
		t.Error("the init did not attach")
	}
	return string(out)
}

// With subordinate IDs, set-user-ID programs such as sudo and su become root, unless the
// container has no-new-privileges.
func TestSetuidPrograms(t *testing.T) {
	withSubordinateIDs(t, func(t *testing.T, ids *container.IDs) {
		base := rootOf(t, "sh", "id")
		copyFile(t, "/usr/bin/id", filepath.Join(base, "usr/bin/id-of-root"))
		if err := os.Chmod(filepath.Join(base, "usr/bin/id-of-root"), 0o755|fs.ModeSetuid); err != nil {
			t.Fatal(err)
		}
		for forbidden, want := range map[bool]string{false: "999\n0\n", true: "999\n999\n"} {
			c := sandbox.Container{User: "redis", IDs: ids, Root: container.Root{Layers: []string{base}}}
			c.Confinement.Attributes.NoNewPrivileges = forbidden
			if out := runTask(t, c, false, "id -u; id-of-root -u"); out != want {
				t.Errorf("no-new-privileges=%t: %q, want %q", forbidden, out, want)
			}
		}
	})
}

// As with Docker, /dev/console is the terminal of a container that has one.
func TestConsole(t *testing.T) {
	c := sandbox.Container{User: "redis", Root: container.Root{Layers: []string{rootOf(t, "sh")}, ReadOnly: true}}
	const script = "if [ -e /dev/console ]; then [ /dev/console -ef /dev/stdin ] && echo shown >/dev/console; else echo none; fi"
	for terminal, want := range map[bool]string{true: "shown\r\n", false: "none\n"} {
		if out := runTask(t, c, terminal, script); out != want {
			t.Errorf("terminal=%t: %q, want %q", terminal, out, want)
		}
	}
}
