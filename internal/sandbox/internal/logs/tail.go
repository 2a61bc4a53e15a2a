package logs

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
)

// seekTail skips the part of the log before the last Tail lines. It reads backwards, so its time does not grow with the log.
func (r *logReader) seekTail(ctx context.Context) error {
	numbers, err := r.cfg.files()
	if err != nil || r.o.Tail < 0 {
		return err
	}
	missing := r.o.Tail
	isFirst := func(entry []byte) bool {
		if _, ok := r.parseWanted(entry); ok {
			missing--
		}
		return missing <= 0 || ctx.Err() != nil
	}
	for _, n := range slices.Backward(numbers) {
		f, err := os.Open(r.cfg.file(n))
		if errors.Is(err, fs.ErrNotExist) { // removed because of its age, and so are all before it
			break
		} else if err != nil {
			return err
		}
		if found, err := seekBack(f, isFirst); found || err != nil {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.file, r.newest, r.in = logFile{File: f}, n, bufio.NewReaderSize(f, readSize)
			return err
		}
		_ = f.Close() // only read from
	}
	return nil
}

// seekBack calls match for the lines of a file from the last one, and seeks to the first line that it accepts.
func seekBack(f *os.File, match func(line []byte) bool) (found bool, err error) {
	end, err := f.Seek(0, io.SeekEnd)
	for buffer := make([]byte, min(end, 2*maxEntry)); end > 0; {
		start := max(0, end-int64(len(buffer)))
		rest := buffer[:end-start]
		if _, err := f.ReadAt(rest, start); err != nil {
			return false, err
		}
		for len(rest) > 0 {
			at := bytes.LastIndexByte(rest[:len(rest)-1], '\n') + 1
			if at == 0 && start > 0 && len(rest) <= maxEntry { // the next chunk has the whole line
				break
			}
			if rest[len(rest)-1] == '\n' && match(rest[at:]) {
				_, err := f.Seek(start+int64(at), io.SeekStart)
				return true, err
			}
			rest = rest[:at]
		}
		end = start + int64(len(rest))
	}
	return false, err
}
