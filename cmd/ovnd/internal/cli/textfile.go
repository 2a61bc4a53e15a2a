package cli

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// MaxCheckedFile is the largest size in bytes of a stack file, and that up to which env files are checked.
const MaxCheckedFile = 16 << 20

// DecodeText returns the text of a file as editors save it: UTF-8, or UTF-16 with a byte order
// mark. The result has no such mark, and its lines end in LF.
func DecodeText(file []byte) string {
	if decoded, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), file); err == nil {
		file = decoded
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(file))
}

// IsUTF16 reports whether a text file is in UTF-16, which has zero bytes.
func IsUTF16(file []byte) bool { return bytes.IndexByte(file, 0) >= 0 }

// PeekFile reads a file that one of Docker's commands is going to read too. ok is false if that
// command has to report an error, or the file can be read only once, like a pipe.
func PeekFile(path string) (data []byte, ok bool) {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() || info.Size() > MaxCheckedFile {
		return nil, false
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, false
	}
	defer f.Close()
	data, err = io.ReadAll(io.LimitReader(f, MaxCheckedFile))
	return data, err == nil
}

// PasteError returns an error for a file that cannot be parsed, if it has a trace of the web page
// or chat from which it was copied. Otherwise it returns nil.
func PasteError(path, text string, line int) error {
	for i, l := range strings.Split(text, "\n") {
		near := i+1 == line || i+2 == line // a parser may notice it a line later
		switch {
		case strings.HasPrefix(l, "```"):
			return fmt.Errorf("%s:%d: this is a code fence of Markdown: remove the line", path, i+1)
		case near && strings.Contains(l, "\u00a0"):
			return fmt.Errorf("%s:%d: this line has a no-break space: replace it by an ordinary one", path, i+1)
		}
	}
	return nil
}

// ShortPath returns a path relative to the working directory, if it lies below that.
func ShortPath(path string) string {
	dir, _ := os.Getwd() // without one the path stays
	if short, err := filepath.Rel(dir, path); err == nil && filepath.IsLocal(short) {
		return short
	}
	return path
}
