package worker

import (
	"bufio"
	"context"
	"encoding/gob"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"

	fscopy "github.com/tonistiigi/fsutil/copy"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/image/layers"
)

// replySize is the size of a piece of output.
const replySize = 256 << 10

// A child is the state of the child process.
type child struct {
	dir     string
	realIDs bool
	copies  bool           // see Request
	mounted []layers.Stack // for the current request
	roots   []string       // of its trees, which errors must not name
}

func (c *child) serve(requests *gob.Decoder, replies *gob.Encoder) error {
	output := bufio.NewWriterSize(replyWriter{replies}, replySize)
	for {
		var req Request
		if err := requests.Decode(&req); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		end := reply{End: true}
		if err := errors.Join(c.do(req, output), output.Flush()); err != nil {
			end.Error = withoutRoots(err, c.roots...).Error()
		}
		if err := errors.Join(replies.Encode(end), c.unmountAll()); err != nil {
			return err
		}
	}
}

type replyWriter struct{ replies *gob.Encoder }

func (w replyWriter) Write(b []byte) (int, error) { return len(b), w.replies.Encode(reply{Data: b}) }

// withoutRoots turns the paths in an error's text into those that the Dockerfile knows.
func withoutRoots(err error, roots ...string) error {
	text := err.Error()
	for _, root := range roots {
		text = strings.ReplaceAll(text, root, "")
	}
	return errors.New(text)
}

func (c *child) do(req Request, output io.Writer) error {
	c.copies = req.Copy
	switch {
	case req.Digest != nil:
		root, err := c.open(req.Digest.Tree)
		if err != nil {
			return err
		}
		sum, err := req.Digest.Selector.Sum(root, req.Digest.Tree.Dir == "")
		if err != nil {
			return err
		}
		return json.NewEncoder(output).Encode(sum)
	case req.Files != nil:
		return c.files(req.Files, output)
	case req.Layer != nil:
		return c.layer(req.Layer, output)
	case req.Seed != nil:
		return c.seed(req.Seed)
	case req.Export != nil:
		return c.export(*req.Export, output)
	}
	return errors.New("nothing to do")
}

// open returns the root directory of a tree.
func (c *child) open(t Tree) (root string, err error) {
	if t.Dir != "" {
		c.roots = append(c.roots, t.Dir)
		return t.Dir, nil
	}
	stack, err := c.mount(t.Layers)
	return stack.Root(), err
}

// mount mounts layers until the end of the request.
func (c *child) mount(dirs []string) (layers.Stack, error) {
	dir, err := os.MkdirTemp(c.dir, "mount")
	stack := layers.Stack{Layers: dirs, Dir: dir, Volatile: true, Copy: c.copies}
	if err == nil {
		err = stack.Mount()
	}
	if err == nil {
		c.mounted, c.roots = append(c.mounted, stack), append(c.roots, stack.Root())
	}
	return stack, err
}

func (c *child) unmountAll() (err error) {
	for _, stack := range c.mounted {
		err = errors.Join(err, unix.Unmount(stack.Root(), unix.MNT_DETACH), os.RemoveAll(stack.Dir))
	}
	c.mounted, c.roots = nil, nil
	return err
}

func (c *child) export(t Tree, output io.Writer) error {
	dir, err := c.open(t)
	if err != nil {
		return err
	}
	root, err := containerfs.OpenFolder(dir)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // only read
	return root.Export(output)
}

// A Seed creates the directory of a cache mount as a copy of a directory of a tree.
type Seed struct {
	Tree
	Path, To string
}

func (c *child) seed(s *Seed) error {
	root, err := c.open(s.Tree)
	if err != nil {
		return err
	}
	partial := s.To + ".partial"
	if err := os.RemoveAll(partial); err != nil { // a leftover
		return err
	}
	if err := fscopy.Copy(context.Background(), root, s.Path, filepath.Dir(partial), filepath.Base(partial), fscopy.AllowXAttrErrors); err != nil {
		return err
	}
	if err := atomicfile.SyncFileSystem(filepath.Dir(partial)); err != nil {
		return err
	}
	return atomicfile.Rename(partial, s.To)
}
