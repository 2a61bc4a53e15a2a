package claimtest

import (
	"fmt"
	"testing"
	"time"
)

func TestValuesCountAndWordsDoNot(t *testing.T) {
	const marker = "<!-- limit: x -->"
	values := []any{1024, 64, 64, 2 * time.Minute, Bytes(1 << 20), "X25519"}
	for page, want := range map[string]string{
		"| a | 1,024, and 64 of 64 for 2 minutes | 1 MiB by X25519 " + marker + " |":                  "[]",
		"X25519 gives " + marker + " 1024 KiB to 64 of 64,\nof 1024 in all, for 120 seconds.":         "[]",
		"| a | 1,024, and 64 for 2 s | 1 KiB " + marker + " |\n| 64 | 2 minutes, 1 MiB | X25519 |":    "[64 2m0s 1048576 bytes X25519]",
		"- 1,024 by X25519\n- [64](a.md#64-b) for 120 s,\n  with 1 MiB " + marker + "\n\n64 and 1024": "[1024 64 X25519]",
	} {
		passages := marked(page, marker)
		if len(passages) != 1 {
			t.Fatalf("%q has the marked passages %q", page, passages)
		}
		if got := fmt.Sprint(missing(passages[0], values)); got != want {
			t.Errorf("%q lacks %s, want %s", page, got, want)
		}
	}
}
