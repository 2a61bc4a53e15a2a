//go:build linux

package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
)

func TestTokenSources(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("HOME", dir)
	for name, text := range map[string]string{"token": "SWMTKN-1-f\n", "empty": " \n", "two": "a b", "utf16": "\xfe\xff\x00" + strings.Join(strings.Split("SWMTKN-1-u\r\n", ""), "\x00"), "long": strings.Repeat("x", maxTokenFile+1)} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, tc := range []struct {
		name       string
		source     TokenSource
		env, moved string
		want, fail string
	}{
		{name: "nothing"},
		{name: "the flag before the environment", source: TokenSource{Value: "SWMTKN-1-w"}, env: "SWMTKN-1-e", want: "SWMTKN-1-w"},
		{name: "a file", source: TokenSource{File: "~/token"}, env: "SWMTKN-1-e", want: "SWMTKN-1-f"},
		{name: "a file of PowerShell", source: TokenSource{File: "~/utf16"}, want: "SWMTKN-1-u"},
		{name: "a variable of an env file", env: `"SWMTKN-1-e"`, want: "SWMTKN-1-e"},
		{name: "standard input", source: TokenSource{File: "-"}, want: "SWMTKN-1-i"},
		{name: "the environment", env: " SWMTKN-1-e\n", want: "SWMTKN-1-e"},
		{name: "moved from the arguments", source: TokenSource{Value: tokenarg.Hidden}, moved: "SWMTKN-1-m", want: "SWMTKN-1-m"},
		{name: "read before", source: TokenSource{File: "-"}, moved: "SWMTKN-1-m", want: "SWMTKN-1-m"},
		{name: "copied from ps", source: TokenSource{Flag: "--join", Value: tokenarg.Hidden}, fail: "--join: (hidden) is only a placeholder for a join token"},
		{name: "two", source: TokenSource{Flag: "--join", Value: "SWMTKN-1-w", File: "x"}, fail: "exclude each other"},
		{name: "no file", source: TokenSource{File: dir + "/none"}, fail: "no such file"},
		{name: "an empty file", source: TokenSource{File: dir + "/empty"}, fail: "is empty"},
		{name: "two words", source: TokenSource{File: dir + "/two"}, fail: "invalid join token"},
		{name: "a long file", source: TokenSource{File: dir + "/long"}, fail: "more than a token"},
	} {
		t.Setenv(tokenarg.Env, tc.env)
		t.Setenv(tokenarg.MovedEnv, tc.moved)
		got, err := tc.source.Read(strings.NewReader("SWMTKN-1-i\n"))
		if got.Token != tc.want || (err != nil) != (tc.fail != "") || err != nil && !strings.Contains(err.Error(), tc.fail) {
			t.Errorf("%s: %+v, %v", tc.name, got, err)
		}
		if os.Getenv(tokenarg.Env)+os.Getenv(tokenarg.MovedEnv) != "" {
			t.Errorf("%s: the environment still has the token", tc.name)
		}
	}
}
