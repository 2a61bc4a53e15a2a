package mirror

import (
	"cmp"
	"crypto/rand"
	"errors"
	"io"
	"math"
	"os"
	"path/filepath"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
)

// The entries of a directory that receives a copy.
const (
	// TreeDir has the copy, as [Top].
	TreeDir   = "tree"
	stashDir  = "stash"
	indexFile = "index"
	draftFile = indexFile + atomicfile.TempSuffix
)

// writebackBlocks is the number of written blocks after which the disk begins to work on them.
const writebackBlocks = 1024

// A receiver applies a sender's stream to a tree, and writes the new index.
type receiver struct {
	dir     string
	root    int // TreeDir
	durable bool
	meter   *Meter

	in     *decoder
	index  *encoder
	tree   *tree
	syncer syncer
	space  spaceGuard
	joined []byte // blocks that follow each other, for one write
}

// Receive is the receiver of a pass. It keeps the copy and its index in dir, which is empty at first. peer leads to
// [Send]; after an error the caller has to close it. If the copy is durable, it is on the disk and has been read back
// when Receive returns. Other copies are of no use after a power cut.
func Receive(dir int, peer io.ReadWriter, durable bool, m *Meter) (err error) {
	r := &receiver{dir: inode.Path(dir), durable: durable, meter: m, in: newDecoder(peer)}
	if err := os.MkdirAll(r.path(TreeDir), 0o700); err != nil {
		return err
	}
	if r.root, err = openEntry(dir, TreeDir, unix.S_IFDIR); err != nil {
		return os.NewSyscallError("open", err)
	}
	defer closeFD(r.root)
	defer r.syncer.close()
	old, key, err := r.takeIndex()
	if err != nil {
		return err
	}
	defer old.Close()
	go io.Copy(peer, whole(old)) //nolint:errcheck // the sender needs all of it to end its stream
	return r.pass(key)
}

func (r *receiver) path(name string) string { return filepath.Join(r.dir, name) }

func whole(f *os.File) io.Reader { return io.NewSectionReader(f, 0, math.MaxInt64) }

// takeIndex opens the index, or makes one, and removes its name.
func (r *receiver) takeIndex() (*os.File, Key, error) {
	f, err := os.Open(r.path(indexFile))
	if err != nil {
		return r.rebuildIndex()
	}
	in := newDecoder(f)
	key, remove := in.header().key, atomicfile.RemoveCache
	if r.durable {
		remove = atomicfile.Remove
	}
	if err := remove(r.path(indexFile)); err != nil {
		return nil, key, errors.Join(err, f.Close())
	}
	if in.err != nil || !inode.Exists(r.path(TreeDir+"/"+Top)) {
		f.Close()
		return r.rebuildIndex()
	}
	return f, key, nil
}

// rebuildIndex reads whatever an interrupted pass has left. The index has no stamps.
func (r *receiver) rebuildIndex() (f *os.File, key Key, err error) {
	rand.Read(key[:])
	if f, err = r.createDraft(); err != nil {
		return nil, key, err
	}
	s := newSender(key, f, r.meter)
	s.out.header(header{key: key})
	if inode.Exists(r.path(TreeDir + "/" + Top)) {
		r.syncer.all = true // that pass has not synced it
		err = s.run(r.root, Top)
	} else {
		s.out.end()
		err = s.out.to.Flush()
	}
	if err = cmp.Or(err, os.Remove(f.Name())); err != nil {
		f.Close()
	}
	return f, key, err
}

func (r *receiver) createDraft() (*os.File, error) {
	return os.OpenFile(r.path(draftFile), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600) //nolint:forbidigo // see pass
}

func (r *receiver) pass(key Key) error {
	draft, err := r.createDraft()
	if err != nil {
		return err
	}
	defer draft.Close()
	r.index, r.space, r.tree = newEncoder(draft), spaceGuard{dir: r.root}, newTree(r.root, refuseLoss, closeFD)
	defer r.tree.abandon()
	if r.durable {
		r.tree.done = r.syncer.add
	}
	r.index.header(header{key, r.in.header().epoch})
	if err := cmp.Or(os.RemoveAll(r.path(stashDir)), r.applyAll(), os.RemoveAll(r.path(stashDir))); err != nil {
		return err
	}
	if !r.durable {
		return os.Rename(draft.Name(), r.path(indexFile)) //nolint:forbidigo // the copy is of no use after a power cut
	}
	var both errgroup.Group
	both.Go(func() error { return cmp.Or(r.syncer.sync(r.root), atomicfile.Sync(r.path(TreeDir))) })
	both.Go(func() error { return verify(r.root, whole(draft), r.meter) })
	if err := both.Wait(); err != nil {
		return err
	}
	return atomicfile.Commit(draft.Name(), r.path(indexFile))
}

func (r *receiver) applyAll() error {
	for o, e := r.in.entry(); o != opEnd; o, e = r.in.entry() {
		path, err := r.tree.seek(e)
		if err == nil {
			err = inFile(path, r.apply(o, e))
		}
		if err = cmp.Or(err, r.index.err); err != nil {
			return err
		}
		r.meter.files.Add(1)
	}
	if r.in.err != nil {
		return r.in.err
	}
	r.index.end()
	return cmp.Or(r.tree.leave(0), r.index.to.Flush())
}

func (r *receiver) apply(o op, e *entry) error {
	switch o {
	case opRemove:
		return r.tree.remove(e.name)
	case opStash, opUnstash:
		return r.applyStash(o, e)
	}
	if err := r.space.take(pageSize); err != nil {
		return err
	}
	if r.index.entry(o, e); e.kind() != unix.S_IFREG {
		return r.tree.put(o, e)
	}
	w := fileWriter{receiver: r, entry: e, isNew: o == opCreate, fd: -1}
	if err := w.fill(o); err != nil || w.fd < 0 {
		closeFD(w.fd)
		return err
	}
	return r.tree.finish(w.fd, e, w.isNew)
}

// A fileWriter applies the blocks of one regular file.
type fileWriter struct {
	*receiver
	entry    *entry
	isNew    bool
	fd       int   // -1 until the file has to change
	written  int   // blocks
	joinedAt int64 // the offset of joined
}

func (w *fileWriter) fill(o op) error {
	if o != opKeep {
		if err := w.open(); err != nil {
			return err
		}
	}
	for b := w.in.block(w.entry.size); b.op != opEnd; b = w.in.block(w.entry.size) {
		if b.op != opRemove {
			w.index.block(&b)
		}
		if b.op != opKeep {
			if err := w.write(&b); err != nil {
				return err
			}
		}
	}
	if w.index.end(); w.in.err != nil || w.fd < 0 {
		return w.in.err
	}
	return cmp.Or(w.flush(), w.resize())
}

func (w *fileWriter) open() (err error) {
	if w.fd >= 0 {
		return nil
	}
	w.fd, err = w.tree.openFile(w.entry, w.isNew)
	return err
}

// resize sets the size, unless the writes have done so.
func (w *fileWriter) resize() error {
	size, err := unix.Seek(w.fd, 0, io.SeekEnd)
	if err == nil && size != w.entry.size {
		err = unix.Ftruncate(w.fd, w.entry.size)
	}
	return os.NewSyscallError("truncate", err)
}

func (w *fileWriter) write(b *block) error {
	offset, length := b.span(w.entry.size)
	if err := cmp.Or(w.open(), w.space.take(int64(length))); err != nil {
		return err
	}
	var data []byte
	if b.op == opRemove {
		data, b.pages = make([]byte, length), 0
	} else if data = w.in.bytes(length); w.in.err != nil {
		return w.in.err
	}
	if w.written++; w.durable && w.written%writebackBlocks == 0 {
		startWriteback(w.fd)
	}
	w.meter.sent.Add(int64(length))
	if b.pages != allPages {
		return writeBlock(w.fd, b, data, w.isNew)
	}
	if offset != w.joinedAt+int64(len(w.joined)) || len(w.joined) >= bufferSize {
		if err := w.flush(); err != nil {
			return err
		}
		w.joinedAt = offset
	}
	w.joined = append(w.joined, data...)
	return nil
}

func (w *fileWriter) flush() error {
	err := writeAt(w.fd, w.joined, w.joinedAt)
	w.joined = w.joined[:0]
	return err
}
