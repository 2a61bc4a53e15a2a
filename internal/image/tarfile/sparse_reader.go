package tarfile

import (
	"archive/tar"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// A Reader reads an archive. Sparse files in GNU's other formats arrive with zeros for their holes.
type Reader struct {
	from    *countingReader
	tar     *tar.Reader
	content io.Reader // of the current entry
	// direct is the content of a sparse entry, which bypasses tar; nil for other entries.
	direct *io.LimitedReader
}

// NewReader reads an archive from its beginning. It reads nothing beyond the archive's end.
func NewReader(from io.Reader) *Reader {
	r := &Reader{from: &countingReader{from: from}}
	r.tar = tar.NewReader(r.from)
	r.content = r.tar
	return r
}

// Next returns the header of the next entry, or io.EOF.
func (r *Reader) Next() (*Header, error) {
	if r.direct != nil {
		end := r.from.count + r.direct.N
		if _, err := io.CopyN(io.Discard, r.from, r.direct.N+padding(end)); err != nil {
			return nil, unexpected(err)
		}
		r.tar, r.direct = tar.NewReader(r.from), nil // the previous tar.Reader still expects the content that bypassed it
	}
	r.content = r.tar
	plain, err := r.tar.Next()
	if err != nil {
		return nil, err
	}
	if plain.Typeflag == tar.TypeGNUSparse {
		plain.Typeflag = tar.TypeReg
	}
	hasVersion := plain.PAXRecords[recordPrefix+"major"] != "" // format 0.1 has none
	if plain.Typeflag != tar.TypeReg || plain.PAXRecords[mapRecord] == "" || hasVersion {
		return Dense(plain), nil
	}
	h := &Header{Header: *plain}
	if h.Extents, err = parseMap(plain.PAXRecords[mapRecord], h.Size); err != nil {
		return nil, fmt.Errorf("%.200q: %w", h.Name, err)
	}
	r.direct = &io.LimitedReader{R: r.from, N: h.DataSize()}
	r.content = r.direct
	return h, nil
}

// Read reads the data of the current entry's extents.
func (r *Reader) Read(p []byte) (int, error) {
	n, err := r.content.Read(p)
	if r.direct != nil && r.direct.N > 0 {
		err = unexpected(err)
	}
	return n, err
}

// parseMap reads "OFFSET,LENGTH,…" for a file of some size.
func parseMap(text string, size int64) (extents []inode.Extent, err error) {
	var end int64
	for numbers := strings.Split(text, ","); len(numbers) >= 2; numbers = numbers[2:] {
		offset, offsetErr := strconv.ParseInt(numbers[0], 10, 64)
		length, lengthErr := strconv.ParseInt(numbers[1], 10, 64)
		if offsetErr != nil || lengthErr != nil || offset < end || length < 0 || length > size-offset {
			return nil, tar.ErrHeader
		}
		end = offset + length
		if length > 0 {
			extents = append(extents, inode.Extent{Offset: offset, Length: length})
		}
	}
	return extents, nil
}

type countingReader struct {
	from  io.Reader
	count int64
}

func (c *countingReader) Read(p []byte) (int, error) {
	n, err := c.from.Read(p)
	c.count += int64(n)
	return n, err
}
