package printable

import (
	"slices"
	"testing"
)

// Output becomes the same plain text wherever it is split.
func TestStream(t *testing.T) {
	for output, want := range map[string]string{
		"Setting up ...\r\r\n\x1b[1;32mgrün ✓\x1b[0m\n":     "Setting up ...\ngrün ✓\n",
		"\r10%\r\x1b[K99%\r\n":                              "10%\n99%\n",
		"\x1b]0;title\a\x1b]52;c;eA==\x1b\\a\x1bc\x1b(Bb\n": "ab\n",
		"\u009b2J\u202e\xff\x1b\n":                          "?2J???\n",
	} {
		for size := 1; size <= len(output); size++ {
			var s Stream
			var got []byte
			for piece := range slices.Chunk([]byte(output), size) {
				got = append(got, s.Next(piece)...)
			}
			if string(got) != want {
				t.Errorf("%q in pieces of %d: %q, want %q", output, size, got, want)
			}
		}
	}
}
