// Package printable removes control characters from untrusted text, so that the text cannot control a terminal.
package printable

import (
	"fmt"
	"strings"
	"unicode"
)

// Text returns s with "?" for each character that cannot be printed, and for invalid UTF-8.
func Text(s string) string {
	return strings.Map(func(r rune) rune {
		if r == unicode.ReplacementChar || !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, s)
}

// Cut is like Text for the first limit bytes of s.
func Cut(s string, limit int) string { return Text(s[:min(len(s), limit)]) }

// FirstNames joins up to limit names with commas, and counts the rest: "a, b and 3 more".
func FirstNames(names []string, limit int) string {
	if len(names) > limit {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
	}
	return strings.Join(names, ", ")
}
