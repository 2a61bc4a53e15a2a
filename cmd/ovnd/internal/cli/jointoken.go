package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/text/tokentext"
)

// TokenFileHelp is the help text of a flag for a file with a join token.
const TokenFileHelp = `Read the join token from a file, "-" for standard input (env ` + tokenarg.FileEnv + `; ` + tokenarg.Env + ` has the token itself)`

// maxTokenFile limits a token file, in bytes. It may have other text around the token.
const maxTokenFile = 64 << 10

// A TokenSource has the values of the flags for join tokens.
type TokenSource struct {
	Flag        string // name of the flag that has the token itself
	Value, File string

	value, file *pflag.Flag // nil without Add
}

// Add defines the flag for the token, and the one for its file.
func (s *TokenSource) Add(flags *pflag.FlagSet, name, usage, fileName string) {
	s.Flag = "--" + name
	flags.StringVar(&s.Value, name, "", usage)
	flags.StringVar(&s.File, fileName, "", TokenFileHelp)
	s.value = flags.Lookup(name)
	s.file = flags.Lookup(fileName)
}

// EmptyError returns an error if no token was given, but a flag or the variable for one is set to "", as
// by a CI secret that does not exist. Call it before Read.
func (s *TokenSource) EmptyError() error {
	if s.Given() {
		return nil
	}
	for _, f := range []*pflag.Flag{s.value, s.file} {
		if f != nil && f.Changed {
			return emptyTokenError("--" + f.Name)
		}
	}
	for _, name := range []string{tokenarg.Env, tokenarg.FileEnv} {
		if _, set := os.LookupEnv(name); set {
			return emptyTokenError(name)
		}
	}
	return nil
}

func emptyTokenError(source string) error {
	return fmt.Errorf("%s is empty: want an invitation or a join token; check that its variable or secret is set", source)
}

// Given reports whether a token was given, without reading it.
func (s *TokenSource) Given() bool {
	s.readFileEnv()
	return s.Value != "" || s.File != "" || os.Getenv(tokenarg.Env) != "" || os.Getenv(tokenarg.MovedEnv) != ""
}

// readFileEnv takes File from the environment, unless a flag or a variable has a token. In that case it removes the
// variable for the file, or else a node that this process starts would follow that file.
func (s *TokenSource) readFileEnv() {
	switch file := os.Getenv(tokenarg.FileEnv); {
	case file == "" || file == s.File:
	case s.Value == "" && s.File == "" && os.Getenv(tokenarg.Env) == "":
		s.File = file
	default:
		_ = os.Unsetenv(tokenarg.FileEnv) // the name is valid
	}
}

// Peek returns the token, unless it is in a file. It is empty if Read would fail.
func (s *TokenSource) Peek() tokentext.Match {
	found, _ := tokentext.Find(cmp.Or(os.Getenv(tokenarg.MovedEnv), s.Value, os.Getenv(tokenarg.Env))) // Read reports it
	return found
}

// Read returns the token, which is empty if none was given, and removes it from the
// environment of this process, so that no child inherits it.
func (s *TokenSource) Read(in io.Reader) (tokentext.Match, error) {
	s.readFileEnv()
	moved, env := tokenarg.TakeEnv(tokenarg.MovedEnv), tokenarg.TakeEnv(tokenarg.Env)
	switch {
	case moved != "":
		return findToken(s.Flag, moved)
	case s.Value != "" && s.File != "":
		return tokentext.Match{}, fmt.Errorf("%s and a file with a join token exclude each other", s.Flag)
	case s.Value == tokenarg.Hidden:
		return tokentext.Match{}, fmt.Errorf("%s: %s is only a placeholder for a join token: give the real token, which a manager prints with \"ovnd swarm join-token worker\"", s.Flag, tokenarg.Hidden)
	case s.Value != "":
		return findToken(s.Flag, s.Value)
	case s.File == "-":
		return readToken("standard input", in)
	case s.File != "":
		return ReadTokenFile(s.File)
	case env != "":
		return findToken(tokenarg.Env, env)
	case os.Getenv(tokenarg.ShortEnv) != "":
		return tokentext.Match{}, fmt.Errorf("%s is not read: put the token into %s", tokenarg.ShortEnv, tokenarg.Env)
	}
	return tokentext.Match{}, nil
}

// Path returns the absolute path of the token's file, or "" unless that is a regular file: a pipe can be read only once.
func (s *TokenSource) Path() string {
	path, err := filepath.Abs(expandHome(s.File))
	if err != nil || s.File == "-" {
		return ""
	}
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	return path
}

// ReadTokenFile returns the token in a file.
func ReadTokenFile(path string) (tokentext.Match, error) {
	f, err := os.Open(expandHome(path))
	if err != nil {
		return tokentext.Match{}, fmt.Errorf("join token: %w", err)
	}
	defer f.Close()
	return readToken(path, f)
}

func readToken(source string, in io.Reader) (tokentext.Match, error) {
	data, err := io.ReadAll(io.LimitReader(in, maxTokenFile+1))
	switch {
	case err != nil:
		return tokentext.Match{}, fmt.Errorf("join token: read %s: %w", source, err)
	case len(data) > maxTokenFile:
		return tokentext.Match{}, fmt.Errorf("join token: %s has more than a token: over %d bytes", source, maxTokenFile)
	}
	return findToken(source, DecodeText(data))
}

// findToken returns the token in the text of a flag, variable or file. Errors do not quote the text, which
// may be a token without its beginning.
func findToken(source, text string) (tokentext.Match, error) {
	found, err := tokentext.Find(text)
	text = strings.Trim(text, " \t\r\n\"'")
	switch {
	case err == nil:
		return found, nil
	case text == "":
		return found, emptyTokenError(source)
	case errors.Is(err, tokentext.ErrNone):
		return found, fmt.Errorf("%s: invalid join token or invitation: %s", source, whyNoToken(text))
	}
	return found, fmt.Errorf("%s: %w", source, err)
}

// whyNoToken returns the likely mistake behind a text without a token.
func whyNoToken(text string) string {
	switch _, err := os.Stat(expandHome(text)); {
	case err == nil:
		return "it names a file: use the flag for a token's file"
	case text[0] == '$', text[0] == '%':
		return "it is a variable that no shell has expanded"
	case text[0] == '-':
		return "it is the next option, so the token is missing: check that its variable is not empty"
	}
	return fmt.Sprintf(`want the text that begins with %s or %s. On a manager, "ovnd invite create" and "ovnd swarm join-token worker" print one`,
		tokentext.InvitationPrefix, tokentext.SwarmPrefix)
}
