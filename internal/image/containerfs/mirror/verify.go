package mirror

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"golang.org/x/sys/unix"
)

var errOtherFiles = errors.New("the copy's files differ from the original's: try again")

// A verifier compares a copy with the index that the sender has made from the original.
type verifier struct {
	index  *cursor
	hasher *hasher
	meter  *Meter
	reader blockReader
}

// verify checks the names and the stat(2) of all files, and reads back all that the latest pass has written.
func verify(root int, index io.Reader, m *Meter) error {
	in := newDecoder(index)
	v := &verifier{hasher: newHasher(in.header().key), meter: m}
	v.index = newCursor(in)
	err := walk(root, Top, Top, v.visit)
	if err == nil && v.index.current != nil {
		err = errOtherFiles
	}
	return cmp.Or(in.err, err)
}

func (v *verifier) visit(f *file) error {
	want := v.index.current
	if want == nil || want.depth != f.depth || want.name != f.name {
		return errOtherFiles
	}
	v.meter.files.Add(1)
	difference, err := v.difference(f, want)
	if err == nil && difference != "" {
		err = fmt.Errorf("the copy's %s differs from the original's: try again, or choose a node with another file system", difference)
	}
	v.index.next()
	return err
}

// difference names what differs, or returns "".
func (v *verifier) difference(f *file, want *entry) (string, error) {
	if d := f.statDifference(want); d != "" {
		return d, nil
	}
	if v.index.op != opKeep || f.kind() != unix.S_IFREG {
		if err := f.open(); err != nil {
			return "", err
		}
		if f.target != want.target {
			return "link target", nil
		}
		for name, value := range want.attributes { // a security module may add others
			if got, ok := f.attributes[name]; !ok || got != value {
				return fmt.Sprintf("extended attribute %q", name), nil
			}
		}
	}
	return v.contentDifference(f)
}

func (v *verifier) contentDifference(f *file) (string, error) {
	for b := &v.index.block; b.op != opEnd; v.index.nextBlock() {
		if b.op == opKeep {
			continue
		}
		if err := f.open(); err != nil {
			return "", err
		}
		data, err := v.reader.read(f, b)
		if err != nil || v.hasher.sum(data) != b.sum {
			return "content", err
		}
		v.meter.read.Add(int64(len(data)))
	}
	return "", nil
}
