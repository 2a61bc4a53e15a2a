package mirror

import (
	"bufio"
	"bytes"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// maxStashed limits the files in a stash by their total size, in bytes. Their checksums take a 400th of that.
const maxStashed = 2 << 30

// minStashed is the size of the smallest file in a stash, in bytes. Tests lower it.
var minStashed int64 = 1 << 20

// A stash has the old entries of large files that have vanished in this pass, because they may come up under a later
// name. That is how PostgreSQL recycles its log, also when it shuts down. The receiver keeps the files until the pass ends.
type stash struct {
	files map[fileID]stashed
	count int64
	bytes int64
}

type stashed struct {
	slot  int64
	index []byte // with the one entry
}

// add reads the blocks of the cursor's entry, if that is worth keeping.
func (s *stash) add(c *cursor) (slot int64, ok bool) {
	e := c.current
	if e.kind() != unix.S_IFREG || e.size < minStashed || e.size > maxStashed-s.bytes {
		return 0, false
	}
	var index bytes.Buffer
	w := &encoder{to: bufio.NewWriter(&index)}
	w.entry(opKeep, e)
	for left := e.size/blockSize + 1; left > 0 && c.block.op != opEnd; left-- {
		w.block(&c.block)
		c.nextBlock()
	}
	w.end()
	w.end()
	_ = w.to.Flush() // to memory
	if s.files == nil {
		s.files = make(map[fileID]stashed)
	}
	s.count, s.bytes = s.count+1, s.bytes+e.size
	s.files[e.stamp.fileID] = stashed{s.count, index.Bytes()}
	return s.count, true
}

// take returns a cursor at the old entry of a file with the same inode, or nil. The file may be another one, so its
// blocks have to be compared.
func (s *stash) take(f *file) (old *cursor, slot int64) {
	found, ok := s.files[idOf(&f.stat)]
	if !ok || f.kind() != unix.S_IFREG {
		return nil, 0
	}
	delete(s.files, idOf(&f.stat))
	return newCursor(&decoder{from: bufio.NewReader(bytes.NewReader(found.index))}), found.slot
}

// applyStash moves a file of the tree's parent to or from the receiver's stash.
func (r *receiver) applyStash(o op, e *entry) error {
	if err := os.MkdirAll(r.path(stashDir), 0o700); err != nil {
		return err
	}
	aside := filepath.Join(r.path(stashDir), strconv.FormatInt(e.size, 10))
	if o == opStash {
		return unix.Renameat(r.tree.touch(), e.name, unix.AT_FDCWD, aside) //nolint:forbidigo // the pass syncs the tree
	}
	return unix.Renameat(unix.AT_FDCWD, aside, r.tree.touch(), e.name) //nolint:forbidigo // likewise
}
