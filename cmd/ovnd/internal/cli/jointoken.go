package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
)

// TokenFileHelp is the help text of a flag for a file with a join token.
const TokenFileHelp = `Read the join token from a file, "-" for standard input (env ` + tokenarg.Env + ` has the token itself)`

// maxTokenFile limits a token file, in bytes. No join token is that long.
const maxTokenFile = 4096

// A TokenSource has the values of the flags for join tokens.
type TokenSource struct {
	Flag        string // name of the flag that has the token itself
	Value, File string
}

// Add defines the flag for the token, and the one for its file.
func (s *TokenSource) Add(flags *pflag.FlagSet, name, usage, fileName string) {
	s.Flag = "--" + name
	flags.StringVar(&s.Value, name, "", usage)
	flags.StringVar(&s.File, fileName, "", TokenFileHelp)
}

// Given reports whether a token was given, without reading it.
func (s *TokenSource) Given() bool {
	return s.Value != "" || s.File != "" || os.Getenv(tokenarg.Env) != "" || os.Getenv(tokenarg.MovedEnv) != ""
}

// Peek returns the token, unless it is in a file.
func (s *TokenSource) Peek() string {
	return strings.TrimSpace(cmp.Or(os.Getenv(tokenarg.MovedEnv), s.Value, os.Getenv(tokenarg.Env)))
}

// Read returns the join token, or "" if none was given, and removes it from the
// environment of this process, so that no child inherits it.
func (s *TokenSource) Read(in io.Reader) (string, error) {
	moved, env := tokenarg.TakeEnv(tokenarg.MovedEnv), tokenarg.TakeEnv(tokenarg.Env)
	switch {
	case moved != "":
		return moved, nil
	case s.Value != "" && s.File != "":
		return "", fmt.Errorf("%s and a file with a join token exclude each other", s.Flag)
	case s.Value == tokenarg.Hidden:
		return "", fmt.Errorf("%s: %s stands for a join token: give the token, which a manager prints with \"ovnd swarm join-token worker\"", s.Flag, tokenarg.Hidden)
	case s.Value != "":
		return s.Value, nil
	case s.File != "":
		return readTokenFile(s.File, in)
	}
	return strings.TrimSpace(env), nil
}

// readTokenFile reads a join token from a file, or from in if path is "-".
func readTokenFile(path string, in io.Reader) (string, error) {
	name := path
	if path == "-" {
		name = "standard input"
	} else {
		f, err := os.Open(expandHome(path))
		if err != nil {
			return "", fmt.Errorf("join token: %w", err)
		}
		defer f.Close()
		in = f
	}
	data, err := io.ReadAll(io.LimitReader(in, maxTokenFile+1))
	switch token := strings.TrimSpace(string(data)); {
	case err != nil:
		return "", fmt.Errorf("join token: read %s: %w", name, err)
	case token == "":
		return "", fmt.Errorf("join token: %s is empty", name)
	case len(data) > maxTokenFile || strings.ContainsAny(token, " \t\n"):
		return "", fmt.Errorf("join token: %s has more than a token: want the output of \"ovnd swarm join-token -q worker\"", name)
	default:
		return token, nil
	}
}
