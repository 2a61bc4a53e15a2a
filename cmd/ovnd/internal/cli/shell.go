package cli

import (
	"os"
	"path/filepath"
	"strings"
)

// shellSafe are the characters, besides letters and digits, that a shell does not
// interpret.
const shellSafe = "-_./:=@%+,"

// ShellQuote quotes a word for pasting into a shell.
func ShellQuote(word string) string {
	special := func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune(shellSafe, r)
	}
	if word != "" && !strings.ContainsFunc(word, special) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// expandHome replaces a leading ~ by the user's home directory. A shell does not do
// that in --flag=~/directory, nor does a file with environment variables.
func expandHome(path string) string {
	if path != "~" && !strings.HasPrefix(filepath.ToSlash(path), "~/") {
		return path
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return path
	}
	return filepath.Join(home, path[1:])
}
