package cli

import (
	"strings"
	"testing"
)

// FuzzEnvFile: each message about a file begins with its name.
func FuzzEnvFile(f *testing.F) {
	for _, seed := range []string{"A='b' # c\r\n", "=\r\r", "\xff\xfea\x00=\x00"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		messages, err := LintEnvFile("file", data)
		if err != nil {
			messages = append(messages, err.Error())
		}
		for _, message := range messages {
			if !strings.HasPrefix(message, "file") {
				t.Errorf("%q gives %q", data, message)
			}
		}
	})
}
