package containerfs

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/nschild"
)

// Users start processes as root of a user namespace with the IDs of the containers.
type Users interface {
	// Start starts cmd, whose SysProcAttr.Cloneflags have CLONE_NEWUSER.
	Start(cmd *exec.Cmd) error
}

// A Child does the work of this package in child processes that are root of a user
// namespace, like the container's root. They may read and write the files of all its
// users, whatever the permissions. The child is this program, which must call
// [MaybeChild].
type Child struct {
	Users Users // nil if all files belong to one user
}

const (
	childName = "ovnd-files" // first argument of the child
	childRoot = 3            // the child's descriptor of the container's root directory
)

// A request tells a child what to do. One of its fields is set.
type request struct {
	Archive, Stat *string
	Volume        *volumeRequest
	Extract       *extraction
	Export        bool
	Originals     []string // of Export
	Changes       *Overlay
	Layer         *Overlay
}

type extraction struct {
	Dir      string
	KeepKind bool
}

// Archive is [Root.Archive].
func (c Child) Archive(ctx context.Context, r *Root, name string, w io.Writer) error {
	return c.run(ctx, r, request{Archive: &name}, nil, w)
}

// Export is [Root.Export], with the programs of the image's layers in place of ovnd's replacements. layers may be nil.
func (c Child) Export(ctx context.Context, r *Root, layers []string, w io.Writer) error {
	return c.run(ctx, r, request{Export: true, Originals: layers}, nil, w)
}

// Extract is [Root.Extract]. Files get the owners that the archive says, if the container
// has these users.
func (c Child) Extract(ctx context.Context, r *Root, dir string, in io.Reader, keepKind bool) error {
	return c.run(ctx, r, request{Extract: &extraction{dir, keepKind}}, in, nil)
}

// Stat is [Root.Stat].
func (c Child) Stat(ctx context.Context, r *Root, name string) (st Stat, err error) {
	return st, c.ask(ctx, r, request{Stat: &name}, nil, &st)
}

// Changes is [Overlay.Changes].
func (c Child) Changes(ctx context.Context, o *Overlay) (list []Change, err error) {
	return list, c.ask(ctx, nil, request{Changes: o}, nil, &list)
}

// WriteLayer is [Overlay.WriteLayer].
func (c Child) WriteLayer(ctx context.Context, o *Overlay, w io.Writer) error {
	return c.run(ctx, nil, request{Layer: o}, nil, w)
}

// ask runs a child that answers in JSON.
func (c Child) ask(ctx context.Context, r *Root, req request, in io.Reader, answer any) error {
	out := limitedBuffer{max: maxAnswer}
	if err := c.run(ctx, r, req, in, &out); err != nil {
		return err
	}
	return json.Unmarshal(out.data.Bytes(), answer)
}

func (c Child) run(ctx context.Context, r *Root, req request, in io.Reader, out io.Writer, more ...*os.File) error {
	text, err := json.Marshal(req)
	if err != nil {
		return err
	}
	cmd := nschild.Command{Args: []string{childName, string(text)}, Users: c.Users, Stdin: in, Stdout: out}
	if r != nil {
		fd, err := unix.FcntlInt(uintptr(r.fd), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return os.NewSyscallError("fcntl", err)
		}
		root := os.NewFile(uintptr(fd), "root directory")
		defer root.Close()
		cmd.Files = append([]*os.File{root}, more...)
	}
	wait, err := cmd.Start(ctx)
	if err != nil {
		return err
	}
	return wait()
}

// MaybeChild executes the request of a [Child] if this process was started for one, and
// then does not return. It must be called early in main, and in the TestMain of tests
// that use Child.
func MaybeChild() {
	if len(os.Args) != 2 || os.Args[0] != childName {
		return
	}
	nschild.Serve(func() error {
		var req request
		if err := json.Unmarshal([]byte(os.Args[1]), &req); err != nil {
			return err
		}
		return req.serve(&Root{fd: childRoot}, os.Stdin, os.Stdout)
	})
}

func (q *request) serve(r *Root, in io.Reader, out io.Writer) error {
	switch {
	case q.Archive != nil:
		return r.Archive(*q.Archive, out)
	case q.Volume != nil:
		return q.Volume.serve(r, in, out)
	case q.Export:
		return r.export(q.Originals, out)
	case q.Extract != nil:
		return r.Extract(q.Extract.Dir, in, q.Extract.KeepKind)
	case q.Stat != nil:
		st, err := r.Stat(*q.Stat)
		return errors.Join(err, json.NewEncoder(out).Encode(st))
	case q.Changes != nil:
		list, err := q.Changes.Changes()
		return errors.Join(err, json.NewEncoder(out).Encode(list))
	case q.Layer != nil:
		return q.Layer.WriteLayer(out)
	}
	return errors.New("nothing to do")
}
