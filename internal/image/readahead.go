package image

import (
	"crypto/sha256"
	"encoding/hex"
	"hash"
	"io"
)

// aheadChunks is the number of buffers of a hashingReader.
const aheadChunks = 16

// A hashingReader reads ahead in one goroutine and computes the digest in another, so that
// decompressing, hashing and writing files each have a core. A buffer goes round:
// free, read, hashed, the caller, free. The goroutines end when the source was read to its
// end, or else with the child process that uses them.
type hashingReader struct {
	free, hashed chan []byte
	hash         hash.Hash
	err          error  // of the source; written before hashed is closed
	chunk, rest  []byte // the caller's buffer, and its unread part
}

func newHashingReader(source io.Reader) *hashingReader {
	r := &hashingReader{free: make(chan []byte, aheadChunks), hashed: make(chan []byte, aheadChunks), hash: sha256.New()}
	for range aheadChunks {
		r.free <- make([]byte, copyBuffer)
	}
	read := make(chan []byte, aheadChunks)
	go func() {
		defer close(read)
		for r.err == nil {
			b, n := <-r.free, 0
			for n < len(b) && r.err == nil { // io.ReadFull would confuse the end with a truncated source
				var more int
				more, r.err = source.Read(b[n:])
				n += more
			}
			read <- b[:n]
		}
	}()
	go func() {
		defer close(r.hashed)
		for b := range read {
			r.hash.Write(b)
			r.hashed <- b
		}
	}()
	return r
}

// Read implements io.Reader.
func (r *hashingReader) Read(b []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.chunk != nil {
			r.free <- r.chunk[:cap(r.chunk)]
		}
		var more bool
		r.chunk, more = <-r.hashed
		if !more {
			return 0, r.err
		}
		r.rest = r.chunk
	}
	n := copy(b, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// sum returns the digest in hexadecimal digits. Read must have returned io.EOF.
func (r *hashingReader) sum() string { return hex.EncodeToString(r.hash.Sum(nil)) }
