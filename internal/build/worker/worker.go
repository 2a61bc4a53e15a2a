// Package worker does a build's work on files in a child process. The child is root of its own user and mount
// namespaces, so it can mount the layers of stages, and use their files whatever their owners and modes are.
// One child serves the requests of a build one after the other, which saves a start of the program for each.
package worker

import (
	"bufio"
	"context"
	"encoding/gob"
	"errors"
	"io"
	"os"
	"syscall"

	"github.com/ovnd/ovnd/internal/proc/nschild"
)

// childName is the first argument of the child.
const childName = "ovnd-build"

// A Tree is the files of a stage, a context or a download.
type Tree struct {
	Layers []string // the top one first
	Dir    string   // if not empty, it has the files instead, and all count as root's
}

// A Request is a job for the child. One of its pointers is set.
type Request struct {
	Digest *Digest
	Files  *Files
	Layer  *Layer
	Seed   *Seed
	Export *Tree // writes all files as a tar archive
	Copy   bool  // as in a [layers.Stack], for all its trees
}

// A reply is a piece of a request's output, or its end.
type reply struct {
	Data  []byte
	End   bool
	Error string
}

// A Worker is a child process. Only one goroutine may use it at a time.
type Worker struct {
	requests *gob.Encoder
	replies  *gob.Decoder
	stop     func() error
}

// Start starts a child, which the end of ctx kills. It keeps its temporary files in dir. users is nil if all files have one real owner.
func Start(ctx context.Context, dir string, users nschild.Users) (*Worker, error) {
	childIn, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer childIn.Close()
	out, childOut, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(err, in.Close())
	}
	defer childOut.Close()
	ids := "one"
	if users != nil {
		ids = realIDs
	}
	wait, err := nschild.Command{Args: []string{childName, dir, ids}, Users: users, Mounts: true, Stdin: childIn, Stdout: childOut}.Start(ctx)
	if err != nil {
		return nil, errors.Join(err, in.Close(), out.Close())
	}
	stop := func() error {
		in.Close()
		out.Close()
		return wait()
	}
	return &Worker{requests: gob.NewEncoder(in), replies: gob.NewDecoder(bufio.NewReader(out)), stop: stop}, nil
}

// Do executes a request, and writes its output to w. Close the worker after an error.
func (w *Worker) Do(req Request, output io.Writer) error {
	err := w.requests.Encode(req)
	for err == nil {
		var r reply
		err = w.replies.Decode(&r)
		switch {
		case err != nil:
		case r.Error != "":
			return errors.New(r.Error)
		case r.End:
			return nil
		default:
			if _, err := output.Write(r.Data); err != nil {
				return err
			}
		}
	}
	if cause := w.stop(); cause != nil {
		return cause
	}
	return err
}

// Close ends the child, and waits for it.
func (w *Worker) Close() { _ = w.stop() } // Do has reported the errors that matter

// realIDs is the child's last argument if it has several user IDs.
const realIDs = "many"

// MaybeChild serves requests if this process was started as a worker, and then does not return. It must be called
// early in main.
func MaybeChild() {
	if len(os.Args) != 3 || os.Args[0] != childName {
		return
	}
	syscall.Umask(0)
	nschild.Serve(func() error {
		c := child{dir: os.Args[1], realIDs: os.Args[2] == realIDs}
		return c.serve(gob.NewDecoder(os.Stdin), gob.NewEncoder(os.Stdout))
	})
}
