// Package tarfile adds two things to archive/tar: an [Extractor] that creates the files of entries, and a [Reader] and
// [Writer] that keep the holes of sparse files. archive/tar cannot write holes, and reads them as zeros. Sparse files
// use GNU's PAX format 0.1, which GNU tar, bsdtar and archive/tar read.
package tarfile

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

const (
	// maxRecords is the size of the PAX records of one entry that archive/tar reads, in bytes.
	maxRecords = 1 << 20
	blockSize  = 512

	recordPrefix = "GNU.sparse."
	mapRecord    = recordPrefix + "map"
	// fallbackName is the file name that a reader without this format sees. Such a reader must not write the packed data under
	// the real name.
	fallbackName = "GNUSparseFile.0/data"
)

// A Header describes an entry. Its content is the data of its extents.
type Header struct {
	tar.Header
	// Extents are sorted. A regular file that is one hole has none.
	Extents []inode.Extent
}

// Dense returns the header of an entry without holes.
func Dense(h *tar.Header) *Header {
	if h.Typeflag != tar.TypeReg || h.Size == 0 {
		return &Header{Header: *h}
	}
	return &Header{Header: *h, Extents: []inode.Extent{{Length: h.Size}}}
}

// DataSize returns the size of the entry's content, in bytes.
func (h *Header) DataSize() (size int64) {
	for _, e := range h.Extents {
		size += e.Length
	}
	return size
}

// A Writer writes an archive.
type Writer struct{ to io.Writer }

// NewWriter begins an archive.
func NewWriter(to io.Writer) *Writer { return &Writer{to} }

// Add writes an entry. content has the data of its extents, and may be nil if there are none.
func (w *Writer) Add(h *Header, content io.Reader) error {
	size := h.DataSize()
	encode := encodeDense
	if h.Typeflag == tar.TypeReg && size < h.Size {
		encode = encodeSparse
	}
	blocks, err := encode(h)
	if err != nil {
		return fmt.Errorf("%.200q: %w", h.Name, err)
	}
	if _, err := w.to.Write(blocks); err != nil || size == 0 {
		return err
	}
	if _, err := io.CopyN(w.to, content, size); err != nil {
		return unexpected(err)
	}
	_, err = w.to.Write(make([]byte, padding(size)))
	return err
}

// Close marks the end of the archive.
func (w *Writer) Close() error { return tar.NewWriter(w.to).Close() }

func padding(size int64) int64 { return -size & (blockSize - 1) }

func unexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

func encodeDense(h *Header) ([]byte, error) {
	plain := h.Header
	plain.Format = tar.FormatPAX // the only one with nanoseconds and long names
	var out bytes.Buffer
	err := tar.NewWriter(&out).WriteHeader(&plain)
	return out.Bytes(), err
}

// encodeSparse has archive/tar encode a file with only the data, and adds the sparse records that archive/tar refuses to write.
func encodeSparse(h *Header) ([]byte, error) {
	packed := Header{Header: h.Header}
	packed.Name, packed.Size = fallbackName, h.DataSize()
	blocks, err := encodeDense(&packed)
	if err != nil {
		return nil, err
	}
	last := len(blocks) - blockSize // any blocks before it are a PAX header and its records
	records := append(sparseRecords(h), bytes.TrimRight(blocks[min(blockSize, last):last], "\x00")...)
	if len(records) > maxRecords {
		return nil, tar.ErrFieldTooLong
	}
	return slices.Concat(paxHeader(len(records)), records, make([]byte, padding(int64(len(records)))), blocks[last:]), nil
}

func sparseRecords(h *Header) []byte {
	numbers := make([]string, 0, 2*(len(h.Extents)+1))
	for _, e := range append(slices.Clip(h.Extents), inode.Extent{Offset: h.Size}) { // GNU tar takes the size from the last one
		numbers = append(numbers, strconv.FormatInt(e.Offset, 10), strconv.FormatInt(e.Length, 10))
	}
	return slices.Concat( // GNU tar needs the count before the map
		record(recordPrefix+"size", strconv.FormatInt(h.Size, 10)),
		record(recordPrefix+"numblocks", strconv.Itoa(len(numbers)/2)),
		record(recordPrefix+"name", h.Name),
		record(mapRecord, strings.Join(numbers, ",")),
	)
}

// record returns a PAX record, which begins with its own length.
func record(key, value string) []byte {
	rest := " " + key + "=" + value + "\n"
	size := len(rest)
	for size != len(strconv.Itoa(size))+len(rest) {
		size++
	}
	return []byte(strconv.Itoa(size) + rest)
}

// paxHeader returns the block before size bytes of records. The offsets are those of POSIX's ustar header.
func paxHeader(size int) []byte {
	const name, mode, length, checksum, kind, magic = 0, 100, 124, 148, 156, 257
	block := make([]byte, blockSize)
	copy(block[name:], "PaxHeaders.0/data")
	copy(block[mode:], "0000600")
	copy(block[length:], fmt.Sprintf("%011o", size))
	copy(block[checksum:], "        ")
	block[kind] = tar.TypeXHeader
	copy(block[magic:], "ustar\x0000")
	sum := 0
	for _, b := range block {
		sum += int(b)
	}
	copy(block[checksum:], fmt.Sprintf("%06o\x00", sum))
	return block
}
