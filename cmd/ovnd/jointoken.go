package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
)

// tokenFileHelp is the help text of a flag for a file with a join token.
const tokenFileHelp = `Read the join token from a file, "-" for standard input (env ` + tokenarg.Env + ` has the token itself)`

// maxTokenFile limits a token file, in bytes. No join token is that long.
const maxTokenFile = 4096

// A tokenSource has the values of the flags for join tokens.
type tokenSource struct {
	flag        string // name of the flag that has the token itself
	value, file string
}

func (s *tokenSource) add(flags *pflag.FlagSet, name, usage, fileName string) {
	s.flag = "--" + name
	flags.StringVar(&s.value, name, "", usage)
	flags.StringVar(&s.file, fileName, "", tokenFileHelp)
}

// given reports whether a token was given, without reading it.
func (s *tokenSource) given() bool {
	return s.value != "" || s.file != "" || os.Getenv(tokenarg.Env) != "" || os.Getenv(tokenarg.MovedEnv) != ""
}

// peek returns the token, unless it is in a file.
func (s *tokenSource) peek() string {
	return strings.TrimSpace(cmp.Or(os.Getenv(tokenarg.MovedEnv), s.value, os.Getenv(tokenarg.Env)))
}

// read returns the join token, or "" if none was given, and removes it from the
// environment of this process, so that no child inherits it.
func (s *tokenSource) read(in io.Reader) (string, error) {
	moved, env := takeEnv(tokenarg.MovedEnv), takeEnv(tokenarg.Env)
	switch {
	case moved != "":
		return moved, nil
	case s.value != "" && s.file != "":
		return "", fmt.Errorf("%s and a file with a join token exclude each other", s.flag)
	case s.value == tokenarg.Hidden:
		return "", fmt.Errorf("%s: %s stands for a join token: give the token, which a manager prints with \"ovnd swarm join-token worker\"", s.flag, tokenarg.Hidden)
	case s.value != "":
		return s.value, nil
	case s.file != "":
		return readTokenFile(s.file, in)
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

func takeEnv(name string) string {
	v := os.Getenv(name)
	_ = os.Unsetenv(name) // fails for impossible names only
	return v
}
