package mirror

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// An index, and the stream of a sender, is a header, entries and opEnd. The entry of a regular file is followed by its
// blocks and opEnd. In a stream, a block with opUpdate is followed by its data. Numbers are varints.

// magic begins a header. Another format needs another text: a receiver then makes its index again.
const magic = "ovnd-mirror/2"

// bufferSize is the size of the buffers for streams, in bytes.
const bufferSize = 256 << 10

// An op says what a receiver does with an entry or block.
type op byte

const (
	opEnd    op = iota + 1
	opKeep      // but the blocks of a file may differ
	opUpdate    // in place
	opCreate    // in place of any file of that name
	opRemove
	opStash   // set a file aside; the entry's size is a number for it
	opUnstash // give that file the entry's name
)

// ErrCut means that the other end of a pass has stopped. That end knows why.
var ErrCut error = unix.ECONNABORTED

var errMalformed = errors.New("the list of the volume's files is malformed: try again")

type header struct {
	key   Key
	epoch epoch // of the stamps
}

// An encoder writes an index or a stream. It keeps its first error.
type encoder struct {
	to  *bufio.Writer
	buf []byte
	err error
}

func newEncoder(to io.Writer) *encoder { return &encoder{to: bufio.NewWriterSize(to, bufferSize)} }

func (w *encoder) write(data []byte) { _, w.err = w.to.Write(data) }

func (w *encoder) emit(record []byte) {
	w.write(record)
	w.buf = record[:0]
}

func (w *encoder) end() { w.emit(append(w.buf, byte(opEnd))) }

func (w *encoder) header(h header) {
	b := append(appendText(w.buf, magic), h.key[:]...)
	w.emit(appendNumbers(appendText(b, h.epoch.bootID), h.epoch.booted))
}

func (w *encoder) entry(o op, e *entry) {
	b := appendEntry(append(w.buf, byte(o)), e)
	w.emit(appendNumbers(b, e.accessed.Unix(), int64(e.accessed.Nanosecond()), int64(e.stamp.device), int64(e.stamp.inode), e.stamp.changed))
}

func (w *encoder) block(b *block) { w.emit(appendBlock(append(w.buf, byte(b.op), b.pages), b)) }

// appendEntry appends the fields that are equal in an original and its copy.
func appendEntry(b []byte, e *entry) []byte {
	b = appendText(appendText(b, e.name), e.target)
	b = appendNumbers(b, int64(e.depth), int64(e.mode), int64(e.uid), int64(e.gid), e.size, int64(e.device),
		e.modified.Unix(), int64(e.modified.Nanosecond()), int64(len(e.attributes)))
	if len(e.attributes) > 0 {
		for _, name := range slices.Sorted(maps.Keys(e.attributes)) {
			b = appendText(appendText(b, name), e.attributes[name])
		}
	}
	return b
}

func appendBlock(to []byte, b *block) []byte { return append(appendNumbers(to, b.number), b.sum[:]...) }

func appendText(b []byte, text string) []byte {
	return append(appendNumbers(b, int64(len(text))), text...)
}

func appendNumbers(b []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		b = binary.AppendVarint(b, n)
	}
	return b
}

// A decoder reads an index or a stream, and distrusts it. After its first error it returns opEnd.
type decoder struct {
	from *bufio.Reader
	err  error
}

func newDecoder(from io.Reader) *decoder {
	return &decoder{from: bufio.NewReaderSize(from, bufferSize)}
}

func (r *decoder) fail(err error) {
	if r.err == nil && err != nil {
		r.err = cut(err)
	}
}

// cut returns ErrCut for the errors of a stream whose other end has gone.
func cut(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) {
		return fmt.Errorf("the copy was interrupted: %w", ErrCut)
	}
	return err
}

func (r *decoder) require(ok bool) {
	if !ok {
		r.fail(errMalformed)
	}
}

// bytes returns n bytes, which are valid until the next call. n is at most bufferSize.
func (r *decoder) bytes(n int) []byte {
	if r.err == nil {
		data, err := r.from.Peek(n)
		if r.fail(err); err == nil {
			_, _ = r.from.Discard(n) // they are buffered
			return data
		}
	}
	return make([]byte, n)
}

func (r *decoder) byte() byte { return r.bytes(1)[0] }

func (r *decoder) number() int64 {
	if r.err != nil {
		return 0
	}
	n, err := binary.ReadVarint(r.from)
	r.fail(err)
	return n
}

// upTo returns a number from 0 to limit.
func (r *decoder) upTo(limit int64) int64 {
	n := r.number()
	if r.require(n >= 0 && n <= limit); r.err != nil {
		return 0
	}
	return n
}

func (r *decoder) text(limit int64) string { return string(r.bytes(int(r.upTo(limit)))) }

func (r *decoder) time() time.Time { return time.Unix(r.number(), r.upTo(int64(time.Second)-1)) }

func (r *decoder) op() op {
	o := op(r.byte())
	if r.require(o >= opEnd && o <= opUnstash); r.err != nil {
		return opEnd
	}
	return o
}

func (r *decoder) header() (h header) {
	if r.text(maxName) != magic {
		r.fail(errors.New("the two nodes copy volumes in different formats: run the same version of ovnd on both"))
	}
	h.key = Key(r.bytes(len(h.key)))
	h.epoch = epoch{r.text(maxName), r.number()}
	return h
}

// entry returns nil with opEnd.
func (r *decoder) entry() (op, *entry) {
	o := r.op()
	if o == opEnd {
		return o, nil
	}
	e := &entry{name: r.text(maxName), target: r.text(maxPath), depth: int(r.upTo(maxPath)), mode: uint32(r.upTo(math.MaxUint16))}
	e.uid, e.gid = uint32(r.upTo(math.MaxUint32)), uint32(r.upTo(math.MaxUint32))
	e.size, e.device, e.modified = r.upTo(math.MaxInt64), uint64(r.number()), r.time()
	e.attributes = r.attributes()
	e.accessed, e.stamp = r.time(), stamp{fileID{uint64(r.number()), uint64(r.number())}, r.number()}
	if r.err != nil {
		return opEnd, nil
	}
	return o, e
}

func (r *decoder) attributes() map[string]string {
	const maxValue = 64 << 10 // Linux's limit
	count := r.upTo(maxAttributes)
	if count == 0 {
		return nil
	}
	attributes := make(map[string]string)
	for size := 0; count > 0 && r.err == nil; count-- {
		name, value := r.text(maxName), r.text(maxValue)
		attributes[name] = value
		size += len(name) + len(value)
		r.require(size <= maxAttributes)
	}
	return attributes
}

// block returns the next block of a file of some size. Its op is opEnd after the last one.
func (r *decoder) block(size int64) (b block) {
	if b.op = r.op(); b.op == opEnd {
		return b
	}
	b.pages = r.byte()
	b.number = r.upTo((size - 1) / blockSize)
	b.sum = checksum(r.bytes(len(b.sum)))
	if r.require(size > 0); r.err != nil {
		b.op = opEnd
	}
	return b
}

// A cursor reads an index one entry ahead.
type cursor struct {
	*decoder
	op      op
	current *entry // nil at the end
	block   block  // the next one of current
}

func newCursor(r *decoder) *cursor {
	c := &cursor{decoder: r, block: block{op: opEnd}}
	c.next()
	return c
}

func (c *cursor) nextBlock() { c.block = c.decoder.block(c.current.size) }

func (c *cursor) next() {
	for c.block.op != opEnd {
		c.nextBlock()
	}
	if c.op, c.current = c.entry(); c.current != nil && c.current.kind() == unix.S_IFREG {
		c.nextBlock()
	}
}

// skipTree moves past the current entry and all that is below it.
func (c *cursor) skipTree() {
	depth := c.current.depth
	for c.next(); c.current != nil && c.current.depth > depth; {
		c.next()
	}
}
