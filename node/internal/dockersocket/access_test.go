package dockersocket

import (
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// listening returns a directory with both sockets, and a link to the API's own.
func listening(t *testing.T) (d *Dir, own, shared net.Listener, link string) {
	t.Chdir(t.TempDir()) // the paths of sockets have to be short
	noError(t, os.Mkdir("run", 0o700))
	own, err := net.Listen("unix", "run/ovnd.sock")
	noError(t, err)
	path, err := filepath.Abs("run/ovnd.sock")
	noError(t, err)
	d = New(path, func() *container.IDs { return nil }, nil)
	shared, err = d.Share()
	noError(t, err)
	t.Cleanup(func() { own.Close(); shared.Close() })
	link = filepath.Join(t.TempDir(), "link")
	noError(t, os.Symlink(path, link))
	return d, own, shared, link
}

func clientAt(t *testing.T, ln net.Listener, path string) Client {
	client, err := net.Dial("unix", path)
	noError(t, err)
	defer client.Close()
	conn, err := ln.Accept()
	noError(t, err)
	defer conn.Close()
	c := ClientOf(conn)
	if len(c.Lineage) == 0 || c.Lineage[0].PID != os.Getpid() {
		t.Errorf("the client is %v", c.Lineage)
	}
	return c
}

func TestReadsOnly(t *testing.T) {
	d, ownListener, sharedListener, link := listening(t)
	own, shared := clientAt(t, ownListener, "run/ovnd.sock"), clientAt(t, sharedListener, "run/docker/docker.sock")
	ro := func(source string) model.TaskMount { return model.TaskMount{Source: source, ReadOnly: true} }
	rw := func(source string) model.TaskMount { return model.TaskMount{Source: source} }
	run := filepath.Dir(d.Path())
	for name, tt := range map[string]struct {
		client Client
		binds  []model.TaskMount
		want   bool
	}{
		"writable":                     {shared, []model.TaskMount{rw("/var/run/docker.sock")}, false},
		"read-only":                    {shared, []model.TaskMount{ro("/run//docker.sock")}, true},
		"both":                         {shared, []model.TaskMount{ro("/run/docker.sock"), rw("/run/docker.sock/")}, false},
		"beside another writable bind": {shared, []model.TaskMount{ro("/run/docker.sock"), rw(run)}, true},
		"the shared directory":         {shared, []model.TaskMount{rw(d.Path())}, false},
		"the same, read-only":          {shared, []model.TaskMount{ro(d.Path())}, true},
		"an unknown process":           {shared, nil, true},
		"the node's user":              {own, nil, false},
		"a task with other binds":      {own, []model.TaskMount{ro(t.TempDir())}, false},
		"the node's directory":         {own, []model.TaskMount{ro(run)}, true},
		"the root":                     {own, []model.TaskMount{ro("/")}, true},
		"the root and the socket":      {own, []model.TaskMount{ro("/"), rw(link)}, false},
	} {
		if got := d.ReadsOnly(tt.client, tt.binds); got != tt.want {
			t.Errorf("%s reads only: %t", name, got)
		}
	}
	for m, want := range map[*model.TaskMount]bool{new(ro(link)): true, new(rw(link)): false, new(ro(run)): false, new(ro("/missing")): false} {
		if got := d.Replaces(*m); got != want {
			t.Errorf("%+v gets the shared socket: %t", m, got)
		}
	}
}
