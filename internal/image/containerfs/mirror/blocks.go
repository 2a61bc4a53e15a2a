package mirror

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// Sizes in bytes.
const (
	pageSize  = 4096         // the smallest hole
	blockSize = 2 * pageSize // the unit of comparing and sending: a page of PostgreSQL
)

// allPages are the pages of a block without holes.
const allPages = 1<<(blockSize/pageSize) - 1

// A block is a part of a regular file that is not all hole.
type block struct {
	op     op // opKeep, opUpdate or opRemove
	number int64
	pages  byte // has a bit for each page that is not a hole
	sum    checksum
}

// span returns a block's offset and length in a file of some size.
func (b *block) span(size int64) (offset int64, length int) {
	offset = b.number * blockSize
	return offset, int(min(blockSize, size-offset))
}

type (
	checksum [16]byte
	// A Key selects the checksums of one copy. It is random.
	Key [16]byte
)

// A hasher computes checksums with GMAC. That is several times as fast as SHA-256, and a program that writes to the
// volume cannot make two blocks collide, because it sees neither the key nor a checksum.
type hasher struct {
	gcm   cipher.AEAD
	nonce [12]byte
	tag   checksum
}

func newHasher(key Key) *hasher {
	c, _ := aes.NewCipher(key[:]) // the key has a valid size
	gcm, _ := cipher.NewGCM(c)    // and so have the blocks of AES
	return &hasher{gcm: gcm}
}

// sum ignores zeros at the end, so a block's checksum does not depend on where its file ends.
func (h *hasher) sum(data []byte) checksum {
	for len(data) >= 8 && binary.NativeEndian.Uint64(data[len(data)-8:]) == 0 {
		data = data[:len(data)-8]
	}
	for len(data) > 0 && data[len(data)-1] == 0 {
		data = data[:len(data)-1]
	}
	return checksum(h.gcm.Seal(h.tag[:0], h.nonce[:], nil, data))
}

// A blockReader reads the blocks of files. It reads ahead while they follow each other.
type blockReader struct {
	buf    [bufferSize]byte
	file   *file
	offset int64
	data   []byte // in buf
}

// read returns data that is valid until the next call. If the file has shrunk meanwhile, the rest is zeros.
func (r *blockReader) read(f *file, b *block) ([]byte, error) {
	if r.file != f {
		r.file, r.offset, r.data = f, 0, nil
	}
	offset, length := b.span(f.size)
	if end := r.offset + int64(len(r.data)); offset < r.offset || offset >= end {
		wanted := int64(length)
		if offset == end {
			wanted = min(bufferSize, f.size-offset)
		}
		r.offset, r.data = offset, r.buf[:wanted]
		if err := readAt(f.fd, r.data, offset); err != nil {
			return nil, err
		}
	}
	return r.data[offset-r.offset:][:length], nil
}

func readAt(fd int, data []byte, offset int64) error {
	for len(data) > 0 {
		n, err := unix.Pread(fd, data, offset)
		if err != nil || n == 0 {
			clear(data)
			return os.NewSyscallError("read", err)
		}
		data, offset = data[n:], offset+int64(n)
	}
	return nil
}

var zeroPage [pageSize]byte

// addFilledHoles adds the pages that a program has filled since a blockFinder saw them.
func (b *block) addFilledHoles(data []byte) {
	for i := 0; i*pageSize < len(data); i++ {
		page := data[i*pageSize : min((i+1)*pageSize, len(data))]
		if b.pages&(1<<i) == 0 && !bytes.Equal(page, zeroPage[:len(page)]) {
			b.pages |= 1 << i
		}
	}
}

// A blockFinder lists the blocks of an open file.
type blockFinder struct {
	fd         int
	size       int64
	start, end int64 // the rest of the current extent
}

func newBlockFinder(f *file) blockFinder {
	finder := blockFinder{fd: f.fd, size: f.size}
	if f.size <= pageSize && f.stat.Blocks > 0 { // it has no room for a hole
		finder.end = f.size
	}
	return finder
}

// next returns a block without its checksum. After the last one it returns a block without pages.
func (f *blockFinder) next() (b block, err error) {
	for {
		if f.start == f.end {
			err = f.seek()
		}
		if err != nil || f.start == f.end || b.pages != 0 && f.start/blockSize != b.number {
			return b, err
		}
		b.number = f.start / blockSize
		b.pages |= 1 << (f.start % blockSize / pageSize)
		f.start += min(pageSize-f.start%pageSize, f.end-f.start)
	}
}

// seek finds the next extent. It is empty at the end of the file.
func (f *blockFinder) seek() error {
	if f.end == f.size {
		return nil
	}
	var end int64
	start, err := unix.Seek(f.fd, f.end, unix.SEEK_DATA)
	if err == nil {
		end, err = unix.Seek(f.fd, start, unix.SEEK_HOLE)
	}
	switch {
	case errors.Is(err, unix.ENXIO): // the rest is a hole
		start, end = f.size, f.size
	case errors.Is(err, unix.EINVAL), err == nil && end <= start: // the file system cannot tell
		start, end = f.end, f.size
	case err != nil:
		return os.NewSyscallError("lseek", err)
	}
	f.start, f.end = min(start, f.size), min(end, f.size)
	return nil
}

// writeBlock writes a block's pages. In a file that is not new, it punches the block's holes.
func writeBlock(fd int, b *block, data []byte, isNew bool) (err error) {
	hasData := func(at int) bool { return b.pages&(1<<(at/pageSize)) != 0 }
	for start, end := 0, 0; start < len(data) && err == nil; start = end {
		for end < len(data) && hasData(end) == hasData(start) {
			end += pageSize
		}
		offset, part := b.number*blockSize+int64(start), data[start:min(end, len(data))]
		switch {
		case hasData(start):
			err = writeAt(fd, part, offset)
		case isNew:
		case unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, int64(end-start)) != nil:
			err = writeAt(fd, make([]byte, len(part)), offset) // the file system has no holes
		}
	}
	return err
}

func writeAt(fd int, data []byte, offset int64) error {
	for len(data) > 0 {
		n, err := unix.Pwrite(fd, data, offset)
		if err != nil {
			return os.NewSyscallError("write", err)
		}
		data, offset = data[n:], offset+int64(n)
	}
	return nil
}
